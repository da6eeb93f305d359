// Package reset removes a node from its machine, and records beforehand what the machine looked like.
// It collects the leftovers that the runtime, the kubelet and the network list; see package leftover.
package reset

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

	"github.com/mootkube/moot/gossip/wake"
	"github.com/mootkube/moot/node/config"
	"github.com/mootkube/moot/node/datadir"
	"github.com/mootkube/moot/node/fence"
	"github.com/mootkube/moot/node/kubelet"
	"github.com/mootkube/moot/node/leftover"
	mootnet "github.com/mootkube/moot/node/net"
	"github.com/mootkube/moot/node/net/host"
	"github.com/mootkube/moot/node/net/proxy"
	"github.com/mootkube/moot/node/runtime"
)

// Node is a node to be removed from its machine. It need not be able to start.
type Node struct {
	Config   config.Config // the node's directories and the cgroup of its pods
	KeepData bool          // keep the data directory: state, keys, images and volumes
}

// resetPasses limits how often leftovers are listed and removed. Removing one item, such as a
// mount, may uncover another.
const resetPasses = 3

// portFree is how long the port of a stopped daemon may stay in use.
const portFree = 2 * time.Second

// pluginDirectories returns the standard Kubernetes directories for CNI plugins, including Moot's,
// and for volume plugins, which upstream's controllers create.
func pluginDirectories() []string {
	network, containers := mootnet.DefaultConfig(), runtime.DefaultConfig()
	dirs := append(network.Directories(), filepath.Dir(containers.CNIBinDir), containers.CNIBinDir)
	for dir := "/usr/libexec/kubernetes/kubelet-plugins/volume/exec"; dir != "/usr/libexec"; dir = filepath.Dir(dir) {
		dirs = append(dirs, dir)
	}
	return dirs
}

// ListDirectories lists the contents of the directories that the node will use.
func ListDirectories(c *config.Config) (leftover.Directories, error) {
	kubelets := kubelet.DefaultConfig()
	return leftover.ListDirectories(slices.Concat([]string{c.DataDir, c.StateDir, kubelets.PodsDir()}, kubelets.Directories(), pluginDirectories())...)
}

// RecordHost records the state of the machine before this start changes it. found is the result of
// ListDirectories from before the node's directories were created.
func RecordHost(c *config.Config, found leftover.Directories) error {
	wanted := kubelet.Sysctls()
	maps.Copy(wanted, host.Sysctls())
	errs := []error{leftover.RecordSysctls(filepath.Join(c.StateDir, sysctlsFile), wanted)}
	for _, dir := range []string{c.StateDir, c.DataDir} {
		if !isOwnDirectory(found[dir]) { // otherwise the node created the current contents
			errs = append(errs, found.Record(filepath.Join(dir, directoriesFile)))
		}
	}
	return errors.Join(errs...)
}

// before returns the contents of the machine's directories before the first start.
func (r *Node) before() leftover.Directories {
	return leftover.ReadDirectories(filepath.Join(r.Config.DataDir, directoriesFile))
}

// Leftovers lists everything that the node has on this machine, in removal order. It changes nothing.
func (r *Node) Leftovers(ctx context.Context) ([]leftover.Item, error) {
	if err := r.check(); err != nil {
		return nil, err
	}
	r.settle(ctx)
	outside, err := r.outside(ctx)
	return append(outside, r.directories()...), err
}

// check rejects a reset that could delete something of another node or program.
func (r *Node) check() error {
	for _, dir := range []string{r.Config.DataDir, r.Config.StateDir} {
		if !filepath.IsAbs(dir) {
			return fmt.Errorf("directory %q: must be an absolute path", dir)
		}
		if err := checkShared(dir); err != nil {
			return err
		}
	}
	if other, runs := datadir.OtherDaemon(r.Config.DataDir); runs {
		return fmt.Errorf("a daemon runs with another data directory, %s (process %d); to remove that node, use --data-dir %[1]s, and its --state-dir if it has one", other.Dir, other.PID)
	}
	return nil
}

// Run removes everything that Leftovers lists and calls say for each step. The daemon must be
// stopped. Run skips and reports items that it cannot remove. It then keeps the node's directories,
// because the next attempt needs them to identify the leftovers.
func (r *Node) Run(ctx context.Context, say func(string)) error {
	if err := r.check(); err != nil {
		return err
	}
	if exists(filepath.Join(r.Config.DataDir, datadir.LockFile)) {
		unlock, err := datadir.Lock(r.Config.DataDir) // also keeps a daemon from starting meanwhile
		if err != nil {
			return err
		}
		defer unlock()
	}
	if err := fence.StopFreezing(r.Config.FenceDir()); err != nil {
		say("frozen pods may be left: " + err.Error())
	}
	r.settle(ctx)
	// Stop pods in an external runtime first, while their network still exists.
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

func removeItems(ctx context.Context, items []leftover.Item, say func(string)) error {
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

// outside lists the node's leftovers outside its own directories.
func (r *Node) outside(ctx context.Context) ([]leftover.Item, error) {
	containers, network := r.Config.Containers(), mootnet.DefaultConfig()
	pods, err := runtime.Leftovers(containers)
	if err != nil {
		return nil, err
	}
	inExternal, err := r.external(ctx)
	if err != nil {
		return nil, err
	}
	pods = append(inExternal, pods...)
	if dir := r.Config.FenceDir(); fence.Running(dir) {
		pods = append(pods, leftover.Item{Name: "the fence process", Remove: func(ctx context.Context) error { return fence.Stop(ctx, dir) }})
	}
	network.ClusterCIDRs = r.clusterCIDRs(network.CNIConfFile)
	connections, err := mootnet.Leftovers(ctx, network)
	if err != nil {
		return nil, err
	}
	settings, err := leftover.Sysctls(filepath.Join(r.Config.StateDir, sysctlsFile), neededByOthers)
	if err != nil {
		return nil, err
	}
	if len(pods)+len(connections)+len(settings) == 0 && !r.hasNodeFiles() {
		return nil, nil // anything in the standard Kubernetes paths belongs to someone else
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
	if r.externalRuntime() != "" { // it watches the CNI directory and may exit if that is removed
		networks := filepath.Dir(network.CNIConfFile)
		dirs = slices.DeleteFunc(dirs, func(dir string) bool { return strings.HasPrefix(networks, dir) })
	}
	made := r.before().Made(append(network.Files(), containers.PluginFile()), dirs...)
	return slices.Concat(pods, shared, mounts, connections, settings, made), nil
}

// externalRuntime returns the socket of the external runtime that the node uses or used, or "" for
// the embedded containerd.
func (r *Node) externalRuntime() string {
	return cmp.Or(runtime.LinkedRuntime(r.Config.RuntimeSocket()), r.Config.ExternalRuntime())
}

// external lists the node's leftovers in an external runtime.
func (r *Node) external(ctx context.Context) ([]leftover.Item, error) {
	socket, linked := r.externalRuntime(), runtime.LinkedRuntime(r.Config.RuntimeSocket()) != ""
	if socket == "" || !r.hasNodeFiles() || r.otherKubeletRuns() {
		return nil, nil // nothing is ours, or another cluster's kubelet uses the runtime now
	}
	found, err := runtime.Describe(ctx, socket)
	if linked && err != nil {
		running, otherErr := runtime.OthersRunPods(r.Config.Containers(), filepath.Join("/", r.Config.CgroupRoot, "kubepods"))
		if !running && otherErr == nil {
			return nil, nil // the runtime is gone
		}
		return nil, fmt.Errorf("the node's pods are still running in a container runtime that does not answer: %w; start it, or reboot this machine", errors.Join(err, otherErr))
	}
	if !linked {
		// The node has not used the runtime since the last boot, so running pods belong to someone
		// else.
		if err != nil {
			return nil, nil
		}
		if running, err := found.RunningPods(ctx); running > 0 || err != nil {
			return nil, err
		}
	}
	return found.Leftovers(ctx)
}

// otherKubeletRuns reports whether a kubelet other than this node's is running.
func (r *Node) otherKubeletRuns() bool {
	kubelets := kubelet.DefaultConfig()
	return datadir.DaemonPID(r.Config.DataDir) == 0 && kubelets.Serves()
}

// settle waits for a daemon that just stopped to release its port. Otherwise its kubelet would look
// like a foreign one.
func (r *Node) settle(ctx context.Context) {
	for end := time.Now().Add(portFree); r.otherKubeletRuns() && time.Now().Before(end) && wake.Sleep(ctx, 50*time.Millisecond); {
	}
}

// hasNodeFiles reports whether the node's directories still contain any of its files.
func (r *Node) hasNodeFiles() bool {
	return leftover.Contains(r.Config.DataDir, ownedIn(r.Config.DataDir)) || leftover.Contains(r.Config.StateDir, ownedIn(r.Config.StateDir))
}

// shared lists leftovers in the paths that every Kubernetes node uses. It lists nothing if another
// kubelet is running, or is stopped but still has pods.
func (r *Node) shared(containers runtime.Config) ([]leftover.Item, error) {
	cfg := kubelet.DefaultConfig()
	cfg.CgroupRoot = r.Config.CgroupRoot
	if r.otherKubeletRuns() {
		return nil, nil
	}
	if runtime.LinkedRuntime(r.Config.RuntimeSocket()) == "" { // otherwise all pods in the runtime were the node's
		others, err := runtime.OthersRunPods(containers, filepath.Join("/", cfg.CgroupRoot, "kubepods"))
		if err != nil || others {
			return nil, err
		}
	}
	items, err := kubelet.Leftovers(cfg)
	if err != nil {
		return nil, err
	}
	services, err := proxy.Leftovers(proxy.DefaultConfig().Pins)
	if err != nil {
		return nil, err
	}
	items = append(items, services...)
	before, dirs := r.before(), cfg.Directories()
	if _, wasThere := before[cfg.PodsDir()]; wasThere { // otherwise it is removed with its parent
		dirs = append([]string{cfg.PodsDir()}, dirs...)
	}
	for _, dir := range dirs {
		mounts, err := leftover.Mounts(dir, before.Ours(dir, cfg.Made(dir)))
		if err != nil {
			return nil, err
		}
		items = append(items, mounts...)
	}
	if _, wasThere := before[cfg.RootDir]; !wasThere {
		bound, err := leftover.SelfBound(cfg.RootDir)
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

// mounts lists the mounts in the node's directories. A user may have mounted a disk below a volume;
// that mount is kept if the volume is.
func (r *Node) mounts() ([]leftover.Item, error) {
	state, err := leftover.Mounts(r.Config.StateDir, ownedIn(r.Config.StateDir))
	if err != nil {
		return nil, err
	}
	ours := ownedIn(r.Config.DataDir)
	if r.KeepData {
		ours = func(name string) bool { return name == "containerd" && ownedIn(r.Config.DataDir)(name) }
	}
	data, err := leftover.Mounts(r.Config.DataDir, ours)
	return append(state, data...), err
}

// directories lists the node's state and data directories.
func (r *Node) directories() []leftover.Item {
	var items []leftover.Item
	add := func(what, dir string) {
		if ours := ownedIn(dir); leftover.Contains(dir, ours) {
			items = append(items, leftover.Item{Name: what, Remove: func(context.Context) error {
				// Remove the marker files last, so that a retry still recognizes the directory.
				if err := leftover.RemoveTree(dir, func(name string) bool { return ours(name) && !isMarkerFile(name) }); err != nil {
					return err
				}
				return leftover.RemoveTree(dir, ours)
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
	if others := r.foreignFiles(); len(others) > 0 {
		what += fmt.Sprintf("; files that are not Moot's are kept: %s", strings.Join(others, ", "))
	}
	add(what, r.Config.DataDir)
	return items
}

// foreignFiles lists the files that others added to the data directory after the first start, such
// as image archives.
func (r *Node) foreignFiles() []string {
	dir := r.Config.DataDir
	entries, _ := os.ReadDir(dir) // a missing directory is empty
	var names []string
	for _, e := range entries {
		if !isOwnFile(e.Name()) && !slices.Contains(r.before()[dir], e.Name()) {
			names = append(names, e.Name())
		}
	}
	return names
}

// clusterCIDRs returns the pod networks that this node has used, as far as the remaining files
// show.
func (r *Node) clusterCIDRs(plugin string) []netip.Prefix {
	known := mootnet.ConfiguredClusters(plugin)
	if m, err := datadir.LoadMembership(r.Config.DataDir); err == nil && m != nil {
		known = append(known, m.ClusterCIDR.All()...)
	}
	if len(known) == 0 && r.hasNodeFiles() {
		return r.Config.ClusterCIDR.All()
	}
	return known
}

// neededByOthers reports whether a sysctl enables IP forwarding and another program now routes
// packets. That program found forwarding enabled and relies on it, so reset leaves it on.
func neededByOthers(path string) bool {
	return (strings.HasSuffix(path, "/ip_forward") || strings.HasSuffix(path, "/forwarding")) && mootnet.OthersRoute()
}
