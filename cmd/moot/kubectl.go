package main

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"os/signal"
	"slices"
	"strings"
	"sync"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"k8s.io/cli-runtime/pkg/genericclioptions"
	"k8s.io/cli-runtime/pkg/genericiooptions"
	_ "k8s.io/client-go/plugin/pkg/client/auth" // credential plugins of other clusters' kubeconfigs
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/clientcmd"
	"k8s.io/component-base/cli"
	"k8s.io/kubectl/pkg/cmd"
	"k8s.io/kubectl/pkg/cmd/plugin"
	"k8s.io/kubectl/pkg/cmd/util"

	"github.com/mootkube/moot/node/config"
	"github.com/mootkube/moot/node/failover"
)

func newKubectl() *cobra.Command {
	return &cobra.Command{
		Use:   "kubectl [ARGS...]",
		Short: "Run the embedded kubectl against this cluster",
		Long: `Run the embedded kubectl. Without --kubeconfig or KUBECONFIG it uses this node's
admin kubeconfig, which moot up writes. It then works as long as any member does:
if this node's API does not answer, it uses another member's and says so on standard
error. With --server or another kubeconfig it behaves like plain kubectl.`,
		Example: `  sudo moot kubectl get nodes
  sudo moot kubectl --server=https://127.0.0.1:6443 get nodes   # this node only
  sudo moot kubectl apply -f app.yaml
  sudo ln -s $(command -v moot) /usr/local/bin/kubectl   # run it as kubectl`,
		DisableFlagParsing: true,
		RunE: func(_ *cobra.Command, args []string) error {
			signal.Reset() // kubectl handles Ctrl-C itself
			if code := runKubectl(args, true); code != 0 {
				return exitError(code)
			}
			return nil
		},
	}
}

// errNoKubeconfig means that it is unknown which cluster to talk to.
var errNoKubeconfig = errors.New("no kubeconfig is found: name one with --kubeconfig, or run this with sudo on a machine where moot runs")

// runKubectl runs kubectl with args and returns its exit status. With own (moot kubectl), it
// defaults to this node's kubeconfig. Without own (invoked as kubectl), the user's ~/.kube/config
// takes precedence.
func runKubectl(args []string, own bool) int {
	if os.Getenv("KUBECONFIG") == "" && !slices.ContainsFunc(args, isKubeconfigFlag) {
		if path := defaultKubeconfig(own); path != "" {
			if err := os.Setenv("KUBECONFIG", path); err != nil {
				fmt.Fprintf(os.Stderr, "moot: set KUBECONFIG: %v\n", err)
				return 1
			}
		}
	}
	// kubectl reads os.Args in several places (plugins, kuberc, completion), so make them look as
	// if kubectl had been invoked directly.
	os.Args = append([]string{"kubectl"}, args...)
	if own && os.Getenv("KUBECONFIG") == "" {
		util.BehaviorOnFatal(func(text string, code int) {
			fmt.Fprint(os.Stderr, explainFailure(text))
			os.Exit(code)
		})
	}
	if err := cli.RunNoErrOutput(newUpstreamKubectl()); err != nil {
		util.CheckErr(err) // prints as kubectl does, and exits
		return 1
	}
	return 0
}

// explainFailure adds the real cause to kubectl's error when it found no kubeconfig and fell back
// to localhost:8080.
func explainFailure(text string) string {
	if text != "" && !strings.HasSuffix(text, "\n") {
		text += "\n"
	}
	if strings.Contains(text, "localhost:8080") {
		text += "moot: " + errNoKubeconfig.Error() + "\n"
	}
	return text
}

// newUpstreamKubectl is upstream's cmd.NewDefaultKubectlCommand, except that requests with a node's
// own kubeconfig fail over to other members.
func newUpstreamKubectl() *cobra.Command {
	streams := genericiooptions.IOStreams{In: os.Stdin, Out: os.Stdout, ErrOut: os.Stderr}
	flags := genericclioptions.NewConfigFlags(true).WithDeprecatedPasswordFlag().
		WithDiscoveryBurst(300).WithDiscoveryQPS(50.0).WithWarningPrinter(streams)
	chooser := sync.OnceValue(func() *failover.Chooser { return chooserFor(flags) })
	return cmd.NewDefaultKubectlCommandWithArgs(cmd.KubectlOptions{
		PluginHandler: cmd.NewDefaultPluginHandler(plugin.ValidPluginFilenamePrefixes),
		Arguments:     os.Args,
		ConfigFlags: flags.WithWrapConfigFn(func(config *rest.Config) *rest.Config {
			if c := chooser(); c != nil {
				c.Wrap(config)
			}
			return config
		}),
		IOStreams: streams,
	})
}

// chooserFor returns a chooser for the API servers of the kubeconfig in use. It returns nil if that
// is not a node's own kubeconfig, if there is only one server, or if the user named a server.
func chooserFor(flags *genericclioptions.ConfigFlags) *failover.Chooser {
	servers := failover.Read(cmp.Or(*flags.KubeConfig, os.Getenv(clientcmd.RecommendedConfigPathEnvVar)))
	if len(servers) < 2 || *flags.APIServer != "" {
		return nil
	}
	// An HTTP proxy may be unable to reach the members.
	const noProxy = "NO_PROXY"
	direct := []string{cmp.Or(os.Getenv(noProxy), os.Getenv(strings.ToLower(noProxy)))}
	for _, server := range servers {
		direct = append(direct, server.Addr().String())
	}
	if err := os.Setenv(noProxy, strings.Join(direct, ",")); err != nil {
		fmt.Fprintf(os.Stderr, "moot: set %s: %v\n", noProxy, err)
	}
	return failover.NewChooser(servers, func(server netip.AddrPort) {
		fmt.Fprintf(os.Stderr, "moot: this node's API does not answer, using the one at %s\n", server)
	})
}

func isKubeconfigFlag(arg string) bool {
	return arg == "--kubeconfig" || strings.HasPrefix(arg, "--kubeconfig=")
}

// defaultKubeconfig returns this node's kubeconfig. It returns "" if the user cannot read it, or if
// own is false and the user has their own.
func defaultKubeconfig(own bool) string {
	if !own {
		if _, err := os.Stat(clientcmd.RecommendedHomeFile); err == nil {
			return ""
		}
	}
	opts := options{Config: config.Default()}
	flags := pflag.NewFlagSet("kubectl", pflag.ContinueOnError)
	opts.addFlags(flags)
	if err := opts.load(flags); err != nil {
		fmt.Fprintf(os.Stderr, "moot: %v\n", err)
	}
	path := opts.KubeconfigPath()
	file, err := os.Open(path)
	if err != nil {
		return ""
	}
	_ = file.Close()
	return path
}
