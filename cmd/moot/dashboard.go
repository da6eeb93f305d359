package main

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/spf13/cobra"
	"k8s.io/cli-runtime/pkg/genericclioptions"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/clientcmd"

	"github.com/mootkube/moot/node/dashboard"
	"github.com/mootkube/moot/node/dashboard/cluster"
	"github.com/mootkube/moot/node/failover"
)

type dashboardOptions struct {
	kubeconfig, context string
	port                uint16
	noOpen              bool
	file                string
}

func newDashboard() *cobra.Command {
	var o dashboardOptions
	cmd := &cobra.Command{
		Use:   "dashboard",
		Short: "Show the cluster in a browser",
		Long: `Show members, leader, replication, pods, Services and conflicts live in a browser,
until Ctrl+C. The page is read-only. It is served on this machine only, and its URL
contains a secret key.

It shows what the kubeconfig's user may read, and names missing permissions. If the
node that answers fails, it switches to another member.

It uses the first kubeconfig of: --kubeconfig, KUBECONFIG, ~/.kube/config, this node's.`,
		Example: `  sudo moot dashboard                            # on a node
  moot dashboard --kubeconfig cluster.yaml       # from elsewhere
  sudo moot dashboard --file cluster.html        # write the page as it is now to a file

  # On a node without a screen: run the first line there and the second on your own
  # machine. Then open the address that the first one prints.
  sudo moot dashboard --port 8001
  ssh -N -L 8001:127.0.0.1:8001 NODE`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			err := o.run(cmd.Context())
			if err != nil && cmd.Context().Err() != nil {
				return exitError(130) // Ctrl+C before there was anything to show
			}
			return err
		},
	}
	flags := cmd.Flags()
	flags.StringVar(&o.kubeconfig, "kubeconfig", "", "kubeconfig file to use")
	flags.StringVar(&o.context, "context", "", "kubeconfig context to use (default the current one)")
	flags.Uint16Var(&o.port, "port", 0, "port on 127.0.0.1; 0 picks a free one")
	flags.BoolVar(&o.noOpen, "no-open", false, "do not open a browser")
	flags.StringVar(&o.file, "file", "", "write the page to this file instead of serving it")
	return cmd
}

func (o *dashboardOptions) run(ctx context.Context) error {
	access, err := o.access()
	if err != nil {
		return err
	}
	watcher, err := cluster.New(access.config, access.namespace)
	if err != nil {
		return err
	}
	record, err := watcher.Begin(ctx, access.title)
	if err != nil {
		return err
	}
	if o.file != "" {
		record.Ended = true
		return dashboard.WriteFile(o.file, record)
	}
	chooser := access.chooser
	if chooser == nil {
		if config, other := withFailover(access.config); config != nil && watcher.Switch(ctx, config) == nil {
			chooser = other
		}
	}
	if chooser != nil {
		watcher.Learn = chooser.Learn
	}
	page := dashboard.New(record)
	return o.serve(ctx, page, func(ctx context.Context) { watcher.Run(ctx, page) })
}

// access describes how to reach a cluster, and its title on the page.
type access struct {
	config           *rest.Config
	chooser          *failover.Chooser // set for a node's own kubeconfig
	namespace, title string
}

func (o *dashboardOptions) access() (access, error) {
	rules := clientcmd.NewDefaultClientConfigLoadingRules()
	rules.ExplicitPath = o.kubeconfig
	if o.kubeconfig == "" && os.Getenv(clientcmd.RecommendedConfigPathEnvVar) == "" {
		rules.ExplicitPath = defaultKubeconfig(false)
	}
	loader := clientcmd.NewNonInteractiveDeferredLoadingClientConfig(rules, &clientcmd.ConfigOverrides{CurrentContext: o.context})
	config, err := loader.ClientConfig()
	if clientcmd.IsEmptyConfig(err) {
		return access{}, errNoKubeconfig
	}
	if err != nil {
		return access{}, fmt.Errorf("read kubeconfig: %w", err)
	}
	flags := genericclioptions.NewConfigFlags(true)
	*flags.KubeConfig = rules.ExplicitPath
	a := access{config: config, chooser: chooserFor(flags), title: "Cluster"}
	if a.chooser != nil {
		a.chooser.Wrap(config)
	}
	if a.namespace, _, err = loader.Namespace(); err != nil {
		return access{}, fmt.Errorf("read kubeconfig: %w", err)
	}
	if raw, err := loader.RawConfig(); err == nil {
		if c := raw.Contexts[cmp.Or(o.context, raw.CurrentContext)]; c != nil && c.Cluster != "" {
			a.title += " " + c.Cluster
		}
	}
	return a, nil
}

// withFailover returns a configuration that fails over to other members once the chooser has
// learned their addresses. It returns nil unless the kubeconfig names its server by IP address and
// uses no proxy. A DNS name already resolves to all members.
func withFailover(config *rest.Config) (*rest.Config, *failover.Chooser) {
	first, err := netip.ParseAddrPort(strings.TrimPrefix(config.Host, "https://"))
	if err != nil || usesProxy(config) {
		return nil, nil
	}
	config = rest.CopyConfig(config)
	config.ServerName = cmp.Or(config.ServerName, "127.0.0.1") // all members' certificates have it; see package failover
	chooser := failover.NewChooser([]netip.AddrPort{first}, func(server netip.AddrPort) {
		fmt.Fprintf(os.Stderr, "moot: the API at %s does not answer, using the one at %s\n", first, server)
	})
	chooser.Wrap(config)
	return config, chooser
}

func usesProxy(config *rest.Config) bool {
	server, err := url.Parse(config.Host)
	if err != nil || config.Proxy != nil {
		return true
	}
	proxy, err := http.ProxyFromEnvironment(&http.Request{URL: server})
	return err != nil || proxy != nil
}

// serve shows the page until ctx ends, and runs feed meanwhile.
func (o *dashboardOptions) serve(ctx context.Context, page http.Handler, feed func(context.Context)) error {
	listener, err := (&net.ListenConfig{}).Listen(ctx, "tcp", net.JoinHostPort("127.0.0.1", strconv.Itoa(int(o.port))))
	if errors.Is(err, syscall.EADDRINUSE) {
		return fmt.Errorf("port %d is in use: choose another with --port, or omit the flag", o.port)
	}
	if err != nil {
		return fmt.Errorf("serve the page: %w", err)
	}
	key, once := rand.Text(), rand.Text()
	server := &http.Server{Handler: behindKey(page, key, once), ReadHeaderTimeout: 5 * time.Second}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	context.AfterFunc(ctx, func() { _ = server.Close() }) // Serve returns the result
	fed := make(chan struct{})
	go func() {
		defer close(fed)
		feed(ctx)
	}()
	address := "http://" + listener.Addr().String() + "/"
	fmt.Printf("The dashboard is at %s%s/\n", address, key)
	if !o.noOpen && openBrowser(address+once) {
		fmt.Println("It opens in your browser. Press Ctrl+C to stop.")
	} else {
		fmt.Println("Open it in a browser on this machine. Press Ctrl+C to stop.")
	}
	err = server.Serve(listener)
	cancel()
	<-fed
	if !errors.Is(err, http.ErrServerClosed) {
		return fmt.Errorf("serve the page: %w", err)
	}
	return nil
}

// behindKey serves the page under /key/, because other users and hostNetwork pods on this machine
// can reach the port too. The path /once redirects there a single time. It is used on the browser's
// command line, which other users can read.
func behindKey(page http.Handler, key, once string) http.Handler {
	mux := http.NewServeMux()
	mux.Handle("/"+key+"/", http.StripPrefix("/"+key, page))
	var used atomic.Bool
	mux.HandleFunc("/", func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/"+once && !used.Swap(true) {
			http.Redirect(w, r, "/"+key+"/", http.StatusSeeOther)
			return
		}
		http.Error(w, "open the whole address that moot dashboard printed, with its key", http.StatusNotFound)
	})
	return mux
}

// openBrowser opens an address in the user's desktop browser and reports whether it tried. It
// refuses as root, whose browser would run without a sandbox.
func openBrowser(address string) bool {
	if os.Geteuid() == 0 || os.Getenv("DISPLAY") == "" && os.Getenv("WAYLAND_DISPLAY") == "" {
		return false
	}
	opener := exec.Command("xdg-open", address)
	opener.SysProcAttr = &syscall.SysProcAttr{Setsid: true} // so that Ctrl+C does not kill the browser
	if err := opener.Start(); err != nil {
		return false
	}
	go func() { _ = opener.Wait() }() // the address is printed as well
	return true
}
