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

	"github.com/mootkube/moot/node"
	"github.com/mootkube/moot/node/join"
	"github.com/mootkube/moot/node/textfile"
)

const defaultConfigFile = "/etc/moot/config.yaml"

// options are the settings of a node as the command line and the file give them.
type options struct {
	node.Config
	configFile       string
	tokenFile        string
	witnessTokenFile string
	logLevel         string
	logFormat        string
}

func (o *options) addFlags(flags *pflag.FlagSet) {
	flags.StringVar(&o.configFile, "config", defaultConfigFile, "file with the same settings as these flags, in YAML")
	flags.StringVar(&o.DataDir, "data-dir", o.DataDir, "directory of all that must survive a reboot")
	flags.StringVar(&o.StateDir, "state-dir", o.StateDir, "directory of sockets and run state, on a file system that a reboot clears")
	flags.StringVar(&o.NodeName, "node-name", o.NodeName, "name of this node (default the host's name)")
	flags.Var(&addrsValue{&o.NodeIP, &o.NodeIP2}, "node-ip", "address other machines reach this one at, or one of each family with a comma (default those of the default routes)")
	flags.Var(&networksValue{&o.ClusterCIDR}, "cluster-cidr", "network that pods get their addresses from, or one of each family with a comma")
	flags.Var(&networksValue{&o.ServiceCIDR}, "service-cidr", "network that Services get their addresses from, likewise")
	flags.Var(&o.ServiceProxy, "service-proxy", "what serves Services here: auto (ebpf where the kernel can, else kube-proxy), ebpf, nftables, iptables, or none (something you install yourself)")
	flags.BoolVar(&o.ServiceXDP, "service-xdp", o.ServiceXDP, "with eBPF, have network drivers that run XDP programs lead packets from outside on; some interrupt the link for it, or give up offloads")
	flags.BoolVar(&o.NetworkPolicy, "network-policy", o.NetworkPolicy, "have NetworkPolicies hold for the pods of this node; false where another program does it, such as Calico or Cilium")
	flags.Var(&o.PodSecurity, "pod-security", "Pod Security level of new namespaces that name none, in the whole cluster: privileged, baseline or restricted (default as the cluster has it, privileged at first)")
	flags.Var(&o.LoadBalancer, "load-balancer", "what LoadBalancer Services get from this node: nodes (its addresses, as far as the ports are free), none (for another controller, such as MetalLB), or auto (none with a cloud provider, unless load-balancer-pool is set; else nodes)")
	flags.Var(&o.LoadBalancerPool, "load-balancer-pool", "free addresses of this node's network that LoadBalancer Services get in place of nodes' own, such as 192.0.2.50-192.0.2.60 or 192.0.2.48/28; the same on all nodes of that network")
	flags.Var(&o.CloudProvider, "cloud-provider", "who gives this node its provider ID, zone and addresses: none (the node itself) or external (a cloud controller manager that you install; a new node takes no pods before that has completed it)")
	flags.Var(&o.Network, "network", "how pods of different nodes reach each other: auto (routes on one link, else VXLAN), vxlan, or none (install a CNI plugin yourself)")
	flags.Var(&o.Encryption, "encryption", "what is encrypted between nodes that both can: pods, all traffic of pods; all, also that of the hosts and of hostNetwork pods; auto, as pods, but on upgraded nodes not to nodes' own addresses; none")
	flags.IntVar(&o.EncryptionPort, "encryption-port", o.EncryptionPort, "UDP port of this node for encrypted packets")
	flags.IntVar(&o.OverlayPort, "overlay-port", o.OverlayPort, "UDP port of the VXLAN overlay, the same on all nodes")
	flags.StringVar(&o.ClusterDomain, "cluster-domain", o.ClusterDomain, "DNS domain of the cluster")
	flags.IntVar(&o.Port, "port", o.Port, "TCP and UDP port of all traffic between members")
	flags.StringVar(&o.Join, "join", o.Join, "member of the cluster to join, host:port; also MOOT_JOIN")
	flags.StringVar(&o.Token, "token", o.Token, "token to join with, from moot token create; also MOOT_TOKEN")
	flags.StringVar(&o.tokenFile, "token-file", o.tokenFile, "file with the token, or - for standard input: unlike --token it shows in no process list and no log of sudo")
	flags.Var(&o.RunOnce.TieBreaker, "tie-breaker", "which half runs StatefulSets and Jobs when the cluster splits evenly: leader, witness, node:NAME or none; the same on all nodes (default witness if one is set, else leader)")
	flags.StringVar(&o.RunOnce.Witness, "witness", o.RunOnce.Witness, "machine outside the cluster that runs moot witness, HOST or HOST:PORT")
	flags.StringVar(&o.RunOnce.WitnessToken, "witness-token", o.RunOnce.WitnessToken, "token that moot witness prints")
	flags.StringVar(&o.witnessTokenFile, "witness-token-file", o.witnessTokenFile, "file with the witness's token")
	flags.DurationVar(&o.RunOnce.Lease, "run-lease", o.RunOnce.Lease, "how long StatefulSets and Jobs run on here without contact with the primary side; other nodes wait that long before they replace them")
	flags.Var(&o.RunOnce.FenceReset, "fence-reset", "what happens if a pod that must not run twice cannot be killed: off (nothing), reboot, or a watchdog device such as /dev/watchdog, which also resets this machine if the fence dies")
	flags.IntVar(&o.APIPort, "api-port", o.APIPort, "TCP port of the Kubernetes API")
	flags.Var(&namesValue{&o.TLSSANs}, "tls-san", "further names and addresses for the API's certificate; a DNS name given to one node is in the certificates of all")
	flags.StringVar(&o.CgroupRoot, "cgroup-root", o.CgroupRoot, "cgroup that pods' cgroups are made under (default the root)")
	flags.StringVar(&o.CgroupDriver, "cgroup-driver", o.CgroupDriver, "who makes pods' cgroups: cgroupfs, systemd, or auto")
	flags.StringVar(&o.RuntimeEndpoint, "container-runtime-endpoint", o.RuntimeEndpoint, "socket of a container runtime that you run yourself, such as unix:///run/containerd/containerd.sock (default containerd inside this daemon)")
	flags.StringVar(&o.RegistryDir, "registry-dir", o.RegistryDir, "mirrors and CAs of image registries, as containerd's certs.d")
	flags.StringArrayVar(&o.APIServerArgs, "apiserver-arg", nil, "extra flag of kube-apiserver, key=value; may be repeated")
	flags.StringArrayVar(&o.ControllerArgs, "controller-arg", nil, "extra flag of kube-controller-manager, key=value; may be repeated")
	flags.StringArrayVar(&o.SchedulerArgs, "scheduler-arg", nil, "extra flag of kube-scheduler, key=value; may be repeated")
	flags.StringArrayVar(&o.KubeletArgs, "kubelet-arg", nil, "extra flag of kubelet, key=value; may be repeated")
	flags.StringVar(&o.logLevel, "log-level", "warn", "least level that is logged: debug, info, warn, error")
	flags.StringVar(&o.logFormat, "log-format", "text", "text or json")
}

// addSomeFlags is addFlags for a command that uses a few of the settings: the
// file may hold all of them, --help shows the few.
func (o *options) addSomeFlags(flags *pflag.FlagSet, shown ...string) {
	o.addFlags(flags)
	flags.VisitAll(func(f *pflag.Flag) {
		f.Hidden = f.Name != "config" && !slices.Contains(shown, f.Name)
	})
}

// settle reads the settings of a node from everywhere and says all that is wrong
// with them; see [node.Config.Settle]. The token is no longer among the process's
// arguments afterwards.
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

// load adds the settings of the environment and then those of the file to those
// of the command line, which goes first.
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
		if err := os.Unsetenv(v.env); err != nil { // nothing this process starts is to inherit it
			return fmt.Errorf("%s: %w", v.env, err)
		}
	}
	return loadConfigFile(flags, o.configFile, flags.Changed("config"))
}

// loadToken reads the token's file unless the token itself was given. A member
// needs none.
func (o *options) loadToken() error {
	if o.IsMember() {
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
		return errors.New("--join needs a token: run `sudo moot token create` on a member, and give what it prints in a file, with --token-file")
	case o.Join == "" && o.Token != "":
		return errors.New("--token goes with --join HOST:PORT, a member of the cluster to join")
	}
	return nil
}

// loadWitnessToken reads the file unless the token itself was given.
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

// isTerminal says whether reading would wait for somebody to type. /dev/null counts, too.
func isTerminal(file *os.File) bool {
	info, err := file.Stat()
	return err == nil && info.Mode()&os.ModeCharDevice != 0
}

// client asks the daemon on this machine.
func (o *options) client() node.Client { return node.Client{Socket: o.StatusSocket()} }

// completeName fills in the host's name where no address is needed.
func (o *options) completeName() error {
	ip := o.NodeIP
	o.NodeIP = netip.IPv4Unspecified()
	defer func() { o.NodeIP = ip }()
	return o.Complete()
}

func addOutputFlag(flags *pflag.FlagSet, output *string) {
	flags.StringVarP(output, "output", "o", "", "json for a machine to read")
}

func checkOutput(output string) error {
	if output != "" && output != "json" {
		return fmt.Errorf("-o %q: must be json, or left out", output)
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
