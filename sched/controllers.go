package sched

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"k8s.io/apimachinery/pkg/util/sets"
	"k8s.io/client-go/tools/cache"
	"k8s.io/component-base/configz"
	genericapp "k8s.io/controller-manager/app"
	kcmapp "k8s.io/kubernetes/cmd/kube-controller-manager/app"
	kcmoptions "k8s.io/kubernetes/cmd/kube-controller-manager/app/options"
	"k8s.io/kubernetes/cmd/kube-controller-manager/names"

	"github.com/mootkube/moot/sched/nodes"
)

const (
	// nodeCheckPeriod is how often upstream's controller checks the heartbeats of nodes.
	nodeCheckPeriod = time.Second
	// controllersName is the name upstream registers informers under.
	controllersName = "kube-controller-manager"
)

// commas formats networks for upstream's flags.
func commas(list []netip.Prefix) string {
	parts := make([]string, 0, len(list))
	for _, p := range list {
		parts = append(parts, p.String())
	}
	return strings.Join(parts, ",")
}

func (c *Config) controllerFlags(kubeconfig string) component {
	owned := commonOwned()
	for _, name := range []string{
		"root-ca-file", "service-account-private-key-file", "use-service-account-credentials",
		"controller-shutdown-timeout", "enable-leader-migration", "leader-migration-config",
	} {
		owned[name] = whyWired
	}
	owned["cluster-cidr"] = "use --cluster-cidr of the daemon itself"
	for _, name := range []string{"allocate-node-cidrs", "node-cidr-mask-size", "node-cidr-mask-size-ipv4", "node-cidr-mask-size-ipv6"} {
		owned[name] = "each node takes its own part of --cluster-cidr"
	}
	owned["service-cluster-ip-range"] = "use --service-cidr"
	return component{
		name: controllersName, option: "--controller-arg", owned: owned,
		always: []string{
			"kubeconfig=" + kubeconfig,
			"leader-elect=false",
			"secure-port=0",
			"use-service-account-credentials=true",
			"root-ca-file=" + c.CACert,
			"service-account-private-key-file=" + c.ServiceAccountKey,
			"cluster-cidr=" + commas(c.ClusterCIDRs),
			"service-cluster-ip-range=" + commas(c.ServiceCIDRs),
			"allocate-node-cidrs=false",
			"controller-shutdown-timeout=" + c.StopWithin.String(),
		},
		unless: map[string]string{
			"cluster-signing-cert-file": cmp.Or(c.SignerCert, c.CACert),
			"cluster-signing-key-file":  c.CAKey,
			"node-monitor-period":       nodeCheckPeriod.String(),
			"node-monitor-grace-period": c.NodeGrace.String(), // see [Config.takeOver]
			// The leader decides when pods are evicted (see [rules.fateOf]), so upstream's limit is
			// turned off: no zone counts as unhealthy, and every dead node is tainted at once.
			"unhealthy-zone-threshold":     "1",
			"node-eviction-rate":           "1000",
			"secondary-node-eviction-rate": "1000",

			"profiling":    "false",
			"kube-api-qps": "200", "kube-api-burst": "400", // the API server is in the same process
		},
	}
}

// controllerOptions returns upstream's options with the user's arguments applied.
func (c *Config) controllerOptions(kubeconfig string) (*kcmoptions.KubeControllerManagerOptions, nodes.TakenOver, error) {
	options, err := kcmoptions.NewKubeControllerManagerOptions()
	if err != nil {
		return nil, nodes.TakenOver{}, fmt.Errorf("create controller options: %w", err)
	}
	known, off, aliases := kcmapp.KnownControllers(), kcmapp.ControllersDisabledByDefault(), kcmapp.ControllerAliases()
	if err := c.controllerFlags(kubeconfig).parse(options.Flags(known, off, aliases), c.ControllerArgs); err != nil {
		return nil, nodes.TakenOver{}, err
	}
	return options, c.takeOver(options), nil
}

// takeOver disables the parts of upstream's controllers that the leader replaces with membership
// information. Upstream considers a node unreachable when its Lease renewals stop getting newer.
// After the clock is set back, that would hit all nodes until the clock has caught up. The
// controllers that delete and count pods run separately: see [nodes.RunFiltered].
func (c *Config) takeOver(options *kcmoptions.KubeControllerManagerOptions) nodes.TakenOver {
	if c.Nodes == nil {
		return nodes.TakenOver{}
	}
	grace := &options.NodeLifecycleController.NodeMonitorGracePeriod.Duration
	taken := nodes.TakenOver{KubeletGrace: *grace, Connection: options.Generic.ClientConnection}
	*grace = nodes.Never
	// take disables a controller, and reports whether the user wants it.
	take := func(name string) bool {
		wanted := slices.Clone(options.Generic.Controllers)
		for i, arg := range wanted {
			bare := strings.TrimPrefix(arg, "-")
			wanted[i] = strings.TrimSuffix(arg, bare) + cmp.Or(kcmapp.ControllerAliases()[bare], bare)
		}
		options.Generic.Controllers = append([]string{"-" + name}, options.Generic.Controllers...)
		return genericapp.IsControllerEnabled(name, sets.NewString(kcmapp.ControllersDisabledByDefault()...), wanted)
	}
	taken.Evicts = take(names.TaintEvictionController)
	if take(names.ReplicaSetController) {
		taken.ReplicaSets = int(options.ReplicaSetController.ConcurrentRSSyncs)
	}
	if take(names.ReplicationControllerController) {
		taken.ReplicationControllers = int(options.ReplicationController.ConcurrentRCSyncs)
	}
	return taken
}

// runControllers blocks until ctx ends or the controllers fail.
func (t *tenure) runControllers(ctx context.Context) error {
	kubeconfig, err := t.tenureKubeconfig(t.cfg.Controllers, "controllers")
	if err != nil {
		return err
	}
	options, _, err := t.cfg.controllerOptions(kubeconfig)
	if err != nil {
		return err
	}
	config, err := options.Config(ctx, kcmapp.KnownControllers(), kcmapp.ControllersDisabledByDefault(), kcmapp.ControllerAliases())
	if err != nil {
		return fmt.Errorf("configure controllers: %w", err)
	}
	defer forgetControllers()
	return kcmapp.Run(ctx, config.Complete())
}

// forgetControllers undoes upstream's process-wide registrations, which would keep the next tenure
// from starting. Upstream releases the informers' name itself, unless the tenure ended while the
// controllers were being built.
func forgetControllers() {
	configz.Delete(kcmapp.ConfigzName)
	name, err := cache.NewInformerName(controllersName)
	if err != nil {
		// Only the names' use in metrics is lost.
		cache.ResetInformerNamesForTesting()
		return
	}
	name.Release()
}
