package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"slices"
	"strings"

	"github.com/spf13/pflag"

	"github.com/mootkube/moot/node/config"
	"github.com/mootkube/moot/node/control"
	"github.com/mootkube/moot/node/datadir"
	"github.com/mootkube/moot/node/join"
	"github.com/mootkube/moot/node/textfile"
)

const defaultConfigFile = "/etc/moot/config.yaml"

// options holds a node's settings from the command line, the environment and the configuration
// file.
type options struct {
	config.Config
	configFile       string
	tokenFile        string
	witnessTokenFile string
	logLevel         string
	logFormat        string
}

// addFlags defines all settings of a node. Each flag is also a key of the configuration file.
func (o *options) addFlags(flags *pflag.FlagSet) {
	flags.StringVar(&o.configFile, "config", defaultConfigFile, "YAML file with the same settings as these flags")
	flags.StringVar(&o.DataDir, "data-dir", o.DataDir, "directory for data that must survive a reboot")
	flags.StringVar(&o.StateDir, "state-dir", o.StateDir, "directory for sockets and runtime state, on a file system that a reboot clears")
	flags.StringVar(&o.NodeName, "node-name", o.NodeName, "name of this node (default the host name)")
	flags.Var(&addrsValue{&o.NodeIP, &o.NodeIP2}, "node-ip", "address at which other machines reach this node; for dual stack, IPv4 and IPv6 separated by a comma (default the addresses of the default routes)")
	flags.Var(&networksValue{&o.ClusterCIDR}, "cluster-cidr", "network for pod addresses; for dual stack, IPv4 and IPv6 separated by a comma")
	flags.Var(&networksValue{&o.ServiceCIDR}, "service-cidr", "network for Service addresses; for dual stack, IPv4 and IPv6 separated by a comma")
	flags.Var(&o.ServiceProxy, "service-proxy", "Service implementation on this node: auto (ebpf if the kernel supports it, else kube-proxy), ebpf, nftables, iptables, or none (install your own)")
	flags.BoolVar(&o.ServiceXDP, "service-xdp", o.ServiceXDP, "with eBPF, forward external Service traffic in the network driver (XDP); some drivers reset the link or disable offloads")
	flags.BoolVar(&o.NetworkPolicy, "network-policy", o.NetworkPolicy, "enforce NetworkPolicies for this node's pods; set to false if another program such as Calico or Cilium does")
	flags.Var(&o.PodSecurity, "pod-security", "cluster-wide Pod Security level for new namespaces that specify none: privileged, baseline or restricted (default the cluster's current level, initially privileged)")
	flags.Var(&o.LoadBalancer, "load-balancer", "addresses for LoadBalancer Services: nodes (this node's addresses, if the ports are free), none (leave them to another controller, such as MetalLB), or auto (none with a cloud provider and no load-balancer-pool, else nodes)")
	flags.Var(&o.LoadBalancerPool, "load-balancer-pool", "unused addresses in this node's network to assign to LoadBalancer Services instead of node addresses, such as 192.0.2.50-192.0.2.60 or 192.0.2.48/28; must be the same on all nodes in that network")
	flags.Var(&o.CloudProvider, "cloud-provider", "who sets this node's provider ID, zone and addresses: none (the node itself) or external (a cloud controller manager that you install; a new node gets no pods until that has initialized it)")
	flags.Var(&o.Network, "network", "how pods on different nodes reach each other: auto (direct routes on the same link, else VXLAN), vxlan, or none (install your own CNI plugin)")
	flags.Var(&o.Encryption, "encryption", "traffic to encrypt between nodes that both support it: pods (all pod traffic), all (also traffic of hosts and hostNetwork pods), auto (like pods, but on upgraded nodes not traffic to node addresses), or none")
	flags.IntVar(&o.EncryptionPort, "encryption-port", o.EncryptionPort, "this node's UDP port for encrypted traffic")
	flags.IntVar(&o.OverlayPort, "overlay-port", o.OverlayPort, "UDP port of the VXLAN overlay; must be the same on all nodes")
	flags.StringVar(&o.ClusterDomain, "cluster-domain", o.ClusterDomain, "DNS domain of the cluster")
	flags.IntVar(&o.Port, "port", o.Port, "TCP and UDP port for all traffic between members")
	flags.StringVar(&o.Join, "join", o.Join, "host:port of a member of the cluster to join; also MOOT_JOIN")
	flags.StringVar(&o.Token, "token", o.Token, "join token from moot token create; also MOOT_TOKEN")
	flags.StringVar(&o.tokenFile, "token-file", o.tokenFile, "file with the join token, or - for standard input; unlike --token, this keeps it out of the process list and sudo's log")
	flags.Var(&o.RunOnce.TieBreaker, "tie-breaker", "which half runs StatefulSets and Jobs when the cluster splits evenly: leader, witness, node:NAME or none; must be the same on all nodes (default witness if one is set, else leader)")
	flags.StringVar(&o.RunOnce.Witness, "witness", o.RunOnce.Witness, "machine outside the cluster that runs moot witness, HOST or HOST:PORT")
	flags.StringVar(&o.RunOnce.WitnessToken, "witness-token", o.RunOnce.WitnessToken, "token that moot witness prints")
	flags.StringVar(&o.witnessTokenFile, "witness-token-file", o.witnessTokenFile, "file with the witness's token")
	flags.DurationVar(&o.RunOnce.Lease, "run-lease", o.RunOnce.Lease, "how long StatefulSets and Jobs keep running here without contact with the primary side; other nodes wait that long before they replace them")
	flags.Var(&o.RunOnce.FenceReset, "fence-reset", "what happens if a pod that must not run twice cannot be killed: off (nothing), reboot, or a watchdog device such as /dev/watchdog, which also resets this machine if the fence dies")
	flags.IntVar(&o.APIPort, "api-port", o.APIPort, "TCP port of the Kubernetes API")
	flags.Var(&namesValue{&o.TLSSANs}, "tls-san", "extra names and addresses for the API certificate; a DNS name set on one node is added to the certificates of all nodes")
	flags.StringVar(&o.CgroupRoot, "cgroup-root", o.CgroupRoot, "parent cgroup of all pods (default the root cgroup)")
	flags.StringVar(&o.CgroupDriver, "cgroup-driver", o.CgroupDriver, "cgroup driver for pods: cgroupfs, systemd, or auto")
	flags.StringVar(&o.RuntimeEndpoint, "container-runtime-endpoint", o.RuntimeEndpoint, "socket of an external container runtime, such as unix:///run/containerd/containerd.sock (default the embedded containerd)")
	flags.StringVar(&o.RegistryDir, "registry-dir", o.RegistryDir, "directory with mirrors and CAs of image registries, in containerd's certs.d format")
	flags.DurationVar(&o.RebalanceAfter, "rebalance-after", o.RebalanceAfter, "how long a node must be back after a long outage before replicas are spread over it again; 0 turns this off; the leader's value applies")
	flags.BoolVar(&o.PeerImages, "peer-images", o.PeerImages, "fetch images from members that have them, and serve the images of this node to them")
	flags.StringArrayVar(&o.APIServerArgs, "apiserver-arg", nil, "extra flag for kube-apiserver, key=value; may be repeated")
	flags.StringArrayVar(&o.ControllerArgs, "controller-arg", nil, "extra flag for kube-controller-manager, key=value; may be repeated")
	flags.StringArrayVar(&o.SchedulerArgs, "scheduler-arg", nil, "extra flag for kube-scheduler, key=value; may be repeated")
	flags.StringArrayVar(&o.KubeletArgs, "kubelet-arg", nil, "extra flag for the kubelet, key=value; may be repeated")
	flags.StringVar(&o.logLevel, "log-level", "warn", "minimum log level: debug, info, warn or error")
	flags.StringVar(&o.logFormat, "log-format", "text", "log format: text or json")
}

// addSomeFlags is addFlags for a command that uses only a few settings. It accepts all of them,
// because the configuration file may contain them, but --help lists only those in shown.
func (o *options) addSomeFlags(flags *pflag.FlagSet, shown ...string) {
	o.addFlags(flags)
	flags.VisitAll(func(f *pflag.Flag) {
		f.Hidden = f.Name != "config" && !slices.Contains(shown, f.Name)
	})
}

// settle loads a node's settings from all sources and returns all their errors; see
// [config.Config.Settle]. It also erases tokens from the process's arguments.
func (o *options) settle(ctx context.Context, flags *pflag.FlagSet) (*slog.Logger, error) {
	o.Token = hideToken(os.Args, o.Token)
	o.RunOnce.WitnessToken = hideFlag(os.Args, "--witness-token", o.RunOnce.WitnessToken)
	loadErr := o.load(flags)
	log, logErr := o.logger(os.Stderr)
	if logErr != nil {
		log = slog.New(slog.DiscardHandler)
	}
	return log, errors.Join(loadErr, logErr, o.loadToken(), o.loadWitnessToken(), o.Settle(ctx, log))
}

// load fills in settings from the environment and the configuration file. The command line takes
// precedence, then the environment.
func (o *options) load(flags *pflag.FlagSet) error {
	for _, v := range []struct{ env, flag string }{{"MOOT_JOIN", "join"}, {"MOOT_TOKEN", "token"}} {
		value := os.Getenv(v.env)
		if value == "" {
			continue
		}
		if !flags.Changed(v.flag) && (v.flag != "token" || !flags.Changed("token-file")) {
			if err := flags.Set(v.flag, value); err != nil {
				return fmt.Errorf("%s: %w", v.env, err)
			}
		}
		if err := os.Unsetenv(v.env); err != nil { // child processes must not inherit it
			return fmt.Errorf("%s: %w", v.env, err)
		}
	}
	return loadConfigFile(flags, o.configFile, flags.Changed("config"))
}

// loadToken reads the token file unless the token was set directly. A member needs no token.
func (o *options) loadToken() error {
	if datadir.IsMember(o.DataDir) {
		return nil
	}
	if o.Token == "" && o.tokenFile != "" {
		text, err := readToken(o.tokenFile, os.Stdin)
		if err != nil {
			return fmt.Errorf("--token-file: %w", err)
		}
		o.Token = text
	}
	switch {
	case o.Join != "" && o.Token == "":
		return errors.New("--join needs a token: run `sudo moot token create` on a member, and pass the token with --token-file")
	case o.Join == "" && o.Token != "":
		return errors.New("--token needs --join HOST:PORT, a member of the cluster to join")
	}
	return nil
}

// loadWitnessToken reads the witness token file unless the token was set directly.
func (o *options) loadWitnessToken() (err error) {
	if o.RunOnce.WitnessToken != "" || o.witnessTokenFile == "" {
		return nil
	}
	if o.RunOnce.WitnessToken, err = readWitnessToken(o.witnessTokenFile); err != nil {
		return fmt.Errorf("--witness-token-file: %w", err)
	}
	return nil
}

// readToken returns the token that is in a file, or in stdin if path is "-".
func readToken(path string, stdin *os.File) (string, error) {
	var text string
	var err error
	if path != "-" {
		text, err = textfile.Read(path)
	} else {
		path = "standard input"
		if isTerminal(stdin) {
			return "", errors.New("nothing is piped into standard input; try: echo moot1.… | sudo moot up --join HOST:PORT --token-file -")
		}
		text, err = textfile.ReadFrom(stdin, path)
	}
	switch {
	case err != nil:
		return "", err
	case strings.TrimSpace(text) == "":
		return "", fmt.Errorf("%s: it is empty", path)
	}
	token, err := join.ParseToken(text)
	if err != nil {
		return "", fmt.Errorf("%s: %w", path, err)
	}
	return token.Text(), nil
}

// isTerminal reports whether file is a character device, such as a terminal or /dev/null.
func isTerminal(file *os.File) bool {
	info, err := file.Stat()
	return err == nil && info.Mode()&os.ModeCharDevice != 0
}

// client returns a client for the daemon on this machine.
func (o *options) client() control.Client { return control.Client{Socket: o.StatusSocket()} }

// completeName fills in the node name for commands that need no node address.
func (o *options) completeName() error {
	ip := o.NodeIP
	o.NodeIP = netip.IPv4Unspecified()
	defer func() { o.NodeIP = ip }()
	return o.Complete()
}

func addOutputFlag(flags *pflag.FlagSet, output *string) {
	flags.StringVarP(output, "output", "o", "", "output format: json")
}

func checkOutput(output string) error {
	if output != "" && output != "json" {
		return fmt.Errorf("-o %q: must be json or omitted", output)
	}
	return nil
}

func (o *options) logger(out *os.File) (*slog.Logger, error) {
	var level slog.Level
	if err := level.UnmarshalText([]byte(o.logLevel)); err != nil {
		return nil, fmt.Errorf("--log-level %q: must be debug, info, warn or error", o.logLevel)
	}
	handlerOpts := &slog.HandlerOptions{Level: level}
	switch o.logFormat {
	case "text":
		return slog.New(slog.NewTextHandler(out, handlerOpts)), nil
	case "json":
		return slog.New(slog.NewJSONHandler(out, handlerOpts)), nil
	default:
		return nil, fmt.Errorf("--log-format %q: must be text or json", o.logFormat)
	}
}
