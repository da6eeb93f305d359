// Package shim combines containerd's shim and the CNI plugin, which the container runtime
// executes several times for every pod. The same binary runs WireGuard where the kernel lacks it,
// and the fence.
//
// That binary is moot-shim, which "make build" embeds in the daemon. A daemon built by "go install"
// embeds none, so its own binary does the same work.
package shim

import (
	"context"
	"flag"
	"os"
	"path/filepath"
	"runtime"
	"runtime/debug"

	"github.com/containerd/containerd/v2/cmd/containerd-shim-runc-v2/manager"
	"github.com/containerd/containerd/v2/cmd/containerd-shim-runc-v2/task"
	"github.com/containerd/containerd/v2/pkg/shim"
	"github.com/containerd/containerd/v2/pkg/shutdown"
	"github.com/containerd/containerd/v2/plugins"
	"github.com/containerd/plugin"
	"github.com/containerd/plugin/registry"

	"github.com/mootkube/moot/node/fence"
	"github.com/mootkube/moot/node/shim/cni"
	"github.com/mootkube/moot/node/shim/wireguard"
)

// shimName is the file name by which containerd starts the shim.
const shimName = "containerd-shim-runc-v2"

// Run runs the shim, the CNI plugin, WireGuard or the fence if this process was started as one of
// them, and reports whether it was. One shim serves all containers of a pod and keeps them running
// without the daemon.
func Run() bool {
	switch {
	case filepath.Base(os.Args[0]) == shimName:
		runShim()
	case len(os.Args) == 2 && os.Args[0] == wireguard.Name:
		os.Exit(wireguard.Main(os.Args[1]))
	case len(os.Args) == 2 && os.Args[0] == fence.Name:
		os.Exit(fence.Main(os.Args[1]))
	case len(os.Args) == 1 && os.Getenv("CNI_COMMAND") != "":
		// The plugin runs for a few milliseconds, so garbage collection is not worth it.
		debug.SetGCPercent(-1)
		os.Exit(cni.Main(os.Getenv))
	default:
		return false
	}
	return true
}

func runShim() {
	// The daemon's binary has additional flags and plugins linked in.
	flag.CommandLine = flag.NewFlagSet(os.Args[0], flag.ExitOnError)
	registry.Reset()
	registry.Register(taskPlugin())
	// Fewer threads mean fewer stacks. The library sets its own GC target. An additional memory
	// limit would have to be so low that the collector would run all the time.
	runtime.GOMAXPROCS(2)
	shim.RunShim(context.Background(), manager.NewShimManager("io.containerd.runc.v2"))
}

// taskPlugin is the task service, the only plugin that a shim needs. Importing upstream's package
// would also register it in the daemon.
func taskPlugin() *plugin.Registration {
	return &plugin.Registration{
		Type:     plugins.TTRPCPlugin,
		ID:       "task",
		Requires: []plugin.Type{plugins.EventPlugin, plugins.InternalPlugin},
		InitFn: func(ic *plugin.InitContext) (any, error) {
			publisher, err := ic.GetByID(plugins.EventPlugin, "publisher")
			if err != nil {
				return nil, err
			}
			stop, err := ic.GetByID(plugins.InternalPlugin, "shutdown")
			if err != nil {
				return nil, err
			}
			return task.NewTaskService(ic.Context, publisher.(shim.Publisher), stop.(shutdown.Service))
		},
	}
}
