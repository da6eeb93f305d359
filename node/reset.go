package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/mootkube/moot/node/fence"
	"github.com/mootkube/moot/node/kubelet"
	mootnet "github.com/mootkube/moot/node/net"
	"github.com/mootkube/moot/node/net/host"
	"github.com/mootkube/moot/node/net/proxy"
	"github.com/mootkube/moot/node/reset"
	"github.com/mootkube/moot/node/runtime"
)

// Reset removes a node from its machine, whether it can still start or not.
type Reset struct {
	Config   Config // its directories and the cgroup of its pods
	KeepData bool   // the data directory stays: state, keys, images and volumes
}

// resetPasses is how often what is left is listed and removed: to remove one
// thing may uncover another, as a mount does.
const resetPasses = 3

// portFree is how long the port of a daemon that has ended may still be taken.
const portFree = 2 * time.Second

// pluginDirectories are where any Kubernetes node has plugins: those of pod networks,
// ours among them, and those of volumes, which upstream's controllers make a directory for.
func pluginDirectories() []string {
	network, containers := mootnet.DefaultConfig(), runtime.DefaultConfig()
	dirs := append(network.Directories(), filepath.Dir(containers.CNIBinDir), containers.CNIBinDir)
	for dir := "/usr/libexec/kubernetes/kubelet-plugins/volume/exec"; dir != "/usr/libexec"; dir = filepath.Dir(dir) {
		dirs = append(dirs, dir)
	}
	return dirs
}

// lookAtHost lists what is in the directories that the node will use.
func (c *Config) lookAtHost() (reset.Directories, error) {
	kubelets := kubelet.DefaultConfig()
	return reset.ListDirectories(slices.Concat([]string{c.DataDir, c.StateDir, kubelets.PodsDir()}, kubelets.Directories(), pluginDirectories())...)
}

// recordHost keeps what the machine is like before this start changes it; found
// is what lookAtHost returned before the node's directories were made.
func (c *Config) recordHost(found reset.Directories) error {
	wanted := kubelet.Sysctls()
	maps.Copy(wanted, host.Sysctls())
	errs := []error{reset.RecordSysctls(filepath.Join(c.StateDir, sysctlsFile), wanted)}
	for _, dir := range []string{c.StateDir, c.DataDir} {
		if !isOwnDirectory(found[dir]) { // else what is there by now is the node's
			errs = append(errs, found.Record(filepath.Join(dir, directoriesFile)))
		}
	}
	return errors.Join(errs...)
}

// before is what the directories of the machine held before the first start.
func (r *Reset) before() reset.Directories {
	return reset.ReadDirectories(filepath.Join(r.Config.DataDir, directoriesFile))
}

// Remains lists what the node has on this machine, in the order in which it is
// removed. It changes nothing.
func (r *Reset) Remains(ctx context.Context) ([]reset.Item, error) {
	if err := r.check(); err != nil {
		return nil, err
	}
	r.settle(ctx)
	outside, err := r.outside(ctx)
	return append(outside, r.directories()...), err
}

// check refuses what would take something from others.
func (r *Reset) check() error {
	for _, dir := range []string{r.Config.DataDir, r.Config.StateDir} {
		if !filepath.IsAbs(dir) {
			return fmt.Errorf("directory %q: must be an absolute path", dir)
		}
		if err := checkShared(dir); err != nil {
			return err
		}
	}
	if other, runs := otherDaemon(r.Config.DataDir); runs {
		return fmt.Errorf("a daemon runs with another data directory, %s (process %d); to remove that node, give --data-dir %[1]s, and its --state-dir if it has one", other.dataDir, other.pid)
	}
	return nil
}

// Run removes all that Remains lists. No daemon may run. What cannot be removed
// is skipped and reported; the node's directories stay then, for they tell the
// next try whose the rest is. say is told each step.
func (r *Reset) Run(ctx context.Context, say func(string)) error {
	if err := r.check(); err != nil {
		return err
	}
	if exists(filepath.Join(r.Config.DataDir, lockFile)) {
		unlock, err := lockDir(r.Config.DataDir) // nor may one start meanwhile
		if err != nil {
			return err
		}
		defer unlock()
	}
	r.settle(ctx)
	// Their network is needed to end them.
	pods, err := r.external(ctx)
	if err == nil {
		err = removeItems(ctx, pods, say)
	}
	if err != nil {
		return err
	}
	for pass := 1; ; pass++ {
		items, err := r.outside(ctx)
		if err == nil {
			err = removeItems(ctx, items, say)
		}
		if len(items) == 0 || pass == resetPasses || ctx.Err() != nil {
			if err != nil {
				return err
			}
			return removeItems(ctx, r.directories(), say)
		}
	}
}

func removeItems(ctx context.Context, items []reset.Item, say func(string)) error {
	var errs []error
	for _, item := range items {
		if ctx.Err() != nil {
			return errors.Join(append(errs, context.Cause(ctx))...)
		}
		say(item.Name)
		if err := item.Remove(ctx); err != nil {
			errs = append(errs, err)
		}
	}
	return errors.Join(errs...)
}

// outside lists what is not in the node's directories.
func (r *Reset) outside(ctx context.Context) ([]reset.Item, error) {
	containers, network := r.Config.containers(), mootnet.DefaultConfig()
	pods, err := runtime.Remains(containers)
	if err != nil {
		return nil, err
	}
	inExternal, err := r.external(ctx)
	if err != nil {
		return nil, err
	}
	pods = append(inExternal, pods...)
	if dir := r.Config.fenceDir(); fence.Running(dir) {
		pods = append(pods, reset.Item{Name: "the fence process", Remove: func(ctx context.Context) error { return fence.Stop(ctx, dir) }})
	}
	network.ClusterCIDRs = r.clusterCIDRs(network.CNIConfFile)
	connections, err := mootnet.Remains(ctx, network)
	if err != nil {
		return nil, err
	}
	settings, err := reset.Sysctls(filepath.Join(r.Config.StateDir, sysctlsFile), neededByOthers)
	if err != nil {
		return nil, err
	}
	if len(pods)+len(connections)+len(settings) == 0 && !r.holdsNode() {
		return nil, nil // what is in the usual places of Kubernetes is somebody else's
	}
	shared, err := r.shared(containers)
	if err != nil {
		return nil, err
	}
	mounts, err := r.mounts()
	if err != nil {
		return nil, err
	}
	dirs := pluginDirectories()
	if r.externalRuntime() != "" { // which watches the directory of pod networks, and may end without it
		networks := filepath.Dir(network.CNIConfFile)
		dirs = slices.DeleteFunc(dirs, func(dir string) bool { return strings.HasPrefix(networks, dir) })
	}
	made := r.before().Made(append(network.Files(), containers.PluginFile()), dirs...)
	return slices.Concat(pods, shared, mounts, connections, settings, made), nil
}

// externalRuntime is the socket of the runtime that the node uses or used, empty for the
// daemon's own.
func (r *Reset) externalRuntime() string {
	return cmp.Or(runtime.LinkedRuntime(r.Config.RuntimeSocket()), r.Config.externalRuntime())
}

// external lists what the node has in such a runtime.
func (r *Reset) external(ctx context.Context) ([]reset.Item, error) {
	socket, linked := r.externalRuntime(), runtime.LinkedRuntime(r.Config.RuntimeSocket()) != ""
	if socket == "" || !r.holdsNode() || r.othersServe() {
		return nil, nil // or another cluster's kubelet has taken the runtime over
	}
	found, err := runtime.Describe(ctx, socket)
	if linked && err != nil {
		running, otherErr := runtime.OthersRunPods(r.Config.containers(), filepath.Join("/", r.Config.CgroupRoot, "kubepods"))
		if !running && otherErr == nil {
			return nil, nil // it is gone
		}
		return nil, fmt.Errorf("the node's pods run on in a container runtime that does not answer: %w; start it, or reboot this machine", errors.Join(err, otherErr))
	}
	if !linked {
		// The node has not used it since the last boot: what runs is not the node's.
		if err != nil {
			return nil, nil
		}
		if running, err := found.RunningPods(ctx); running > 0 || err != nil {
			return nil, err
		}
	}
	return found.Remains(ctx)
}

// othersServe reports whether a kubelet runs that is not the node's.
func (r *Reset) othersServe() bool {
	kubelets := kubelet.DefaultConfig()
	return DaemonPID(r.Config.DataDir) == 0 && kubelets.Serves()
}

// settle gives a daemon that has just ended time to free its port, or its kubelet would
// be taken for another's.
func (r *Reset) settle(ctx context.Context) {
	for end := time.Now().Add(portFree); r.othersServe() && time.Now().Before(end) && pause(ctx, 50*time.Millisecond); {
	}
}

// holdsNode reports whether something is left in the node's directories.
func (r *Reset) holdsNode() bool {
	return reset.Holds(r.Config.DataDir, own(r.Config.DataDir)) || reset.Holds(r.Config.StateDir, own(r.Config.StateDir))
}

// shared lists what is in places that any Kubernetes node uses. It is none of
// ours while another kubelet runs, or has pods here and is stopped.
func (r *Reset) shared(containers runtime.Config) ([]reset.Item, error) {
	cfg := kubelet.DefaultConfig()
	cfg.CgroupRoot = r.Config.CgroupRoot
	if r.othersServe() {
		return nil, nil
	}
	if runtime.LinkedRuntime(r.Config.RuntimeSocket()) == "" { // else all pods in it were the node's
		others, err := runtime.OthersRunPods(containers, filepath.Join("/", cfg.CgroupRoot, "kubepods"))
		if err != nil || others {
			return nil, err
		}
	}
	items, err := kubelet.Remains(cfg)
	if err != nil {
		return nil, err
	}
	services, err := proxy.Remains(proxy.DefaultConfig().Pins)
	if err != nil {
		return nil, err
	}
	items = append(items, services...)
	before, dirs := r.before(), cfg.Directories()
	if _, wasThere := before[cfg.PodsDir()]; wasThere { // else it goes with the directory that it is in
		dirs = append([]string{cfg.PodsDir()}, dirs...)
	}
	for _, dir := range dirs {
		mounts, err := reset.Mounts(dir, before.Ours(dir, cfg.Made(dir)))
		if err != nil {
			return nil, err
		}
		items = append(items, mounts...)
	}
	if _, wasThere := before[cfg.RootDir]; !wasThere {
		bound, err := reset.SelfBound(cfg.RootDir)
		if err != nil {
			return nil, err
		}
		items = append(items, bound...)
	}
	for _, dir := range dirs {
		items = append(items, before.Filled(dir, cfg.Made(dir))...)
	}
	return items, nil
}

// mounts lists what is mounted in the node's directories. A user may have put a
// disk below a volume; it stays there if the volume does.
func (r *Reset) mounts() ([]reset.Item, error) {
	state, err := reset.Mounts(r.Config.StateDir, own(r.Config.StateDir))
	if err != nil {
		return nil, err
	}
	ours := own(r.Config.DataDir)
	if r.KeepData {
		ours = func(name string) bool { return name == "containerd" && own(r.Config.DataDir)(name) }
	}
	data, err := reset.Mounts(r.Config.DataDir, ours)
	return append(state, data...), err
}

// directories lists the node's own.
func (r *Reset) directories() []reset.Item {
	var items []reset.Item
	add := func(what, dir string) {
		if ours := own(dir); reset.Holds(dir, ours) {
			items = append(items, reset.Item{Name: what, Remove: func(context.Context) error {
				// The marks last: what a failure leaves must be known as ours later.
				if err := reset.RemoveTree(dir, func(name string) bool { return ours(name) && !isMark(name) }); err != nil {
					return err
				}
				return reset.RemoveTree(dir, ours)
			}})
		}
	}
	add("state directory "+r.Config.StateDir, r.Config.StateDir)
	if r.KeepData {
		return items
	}
	what := "data directory " + r.Config.DataDir + ": the cluster's state, keys and images"
	if volumes, err := os.ReadDir(filepath.Join(r.Config.DataDir, "volumes")); err == nil && len(volumes) > 0 {
		names := make([]string, 0, len(volumes))
		for _, v := range volumes {
			names = append(names, v.Name())
		}
		what += fmt.Sprintf(", and volumes with their data: %s", strings.Join(names, ", "))
	}
	if others := r.broughtIn(); len(others) > 0 {
		what += fmt.Sprintf("; others' files in it stay: %s", strings.Join(others, ", "))
	}
	add(what, r.Config.DataDir)
	return items
}

// broughtIn lists what others have put into the data directory since the node is
// there, such as archives of images.
func (r *Reset) broughtIn() []string {
	dir := r.Config.DataDir
	entries, _ := os.ReadDir(dir) // gone: nothing is in it
	var names []string
	for _, e := range entries {
		if !isOwnFile(e.Name()) && !slices.Contains(r.before()[dir], e.Name()) {
			names = append(names, e.Name())
		}
	}
	return names
}

// clusterCIDRs are the networks that pods have had here, by whatever is left that
// tells.
func (r *Reset) clusterCIDRs(plugin string) []netip.Prefix {
	known := mootnet.ConfiguredClusters(plugin)
	if m, err := r.Config.loadMembership(); err == nil && m != nil {
		known = append(known, m.ClusterCIDR.All()...)
	}
	if len(known) == 0 && r.holdsNode() {
		return r.Config.ClusterCIDR.All()
	}
	return known
}

// neededByOthers keeps forwarding on where another program routes by now: it found
// it on, and did not have to ask for it.
func neededByOthers(path string) bool {
	return (strings.HasSuffix(path, "/ip_forward") || strings.HasSuffix(path, "/forwarding")) && mootnet.OthersRoute()
}
