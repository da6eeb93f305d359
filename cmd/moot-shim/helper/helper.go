// Package helper is what the container runtime executes several times for every pod:
// containerd's shim and the pod network plugin, in one program. The same program encrypts
// packets between nodes where the kernel cannot, and is the fence.
//
// That program is moot-shim, which make build packs into the daemon's. A daemon built
// by go install carries none, so its own program does the same.
package helper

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

	"github.com/mootkube/moot/cmd/moot-shim/cni"
	"github.com/mootkube/moot/cmd/moot-shim/wireguard"
	"github.com/mootkube/moot/node/fence"
)

// shimName is the file name by which containerd starts the shim.
const shimName = "containerd-shim-runc-v2"

// Run does the work for which this process was started, if it is the shim's or the
// network plugin's, and reports whether it was. The shim stays with a pod's
// containers, so that they outlive the daemon; one serves all containers of a pod.
func Run() bool {
	switch {
	case filepath.Base(os.Args[0]) == shimName:
		runShim()
	case len(os.Args) == 2 && os.Args[0] == wireguard.Name:
		os.Exit(wireguard.Main(os.Args[1]))
	case len(os.Args) == 2 && os.Args[0] == fence.Name:
		os.Exit(fence.Main(os.Args[1]))
	case len(os.Args) == 1 && os.Getenv("CNI_COMMAND") != "":
		// A few milliseconds of work: never worth a collection.
		debug.SetGCPercent(-1)
		os.Exit(cni.Main(os.Getenv))
	default:
		return false
	}
	return true
}

func runShim() {
	// The daemon's program has more flags and plugins linked in.
	flag.CommandLine = flag.NewFlagSet(os.Args[0], flag.ExitOnError)
	registry.Reset()
	registry.Register(taskPlugin())
	// Fewer threads, each with its stack. The library sets a collector target
	// of its own; a memory limit on top, as low as it would need to be, keeps
	// the collector running all the time.
	runtime.GOMAXPROCS(2)
	shim.RunShim(context.Background(), manager.NewShimManager("io.containerd.runc.v2"))
}

// taskPlugin is the task service, the one plugin a shim needs. Upstream's package that
// registers it would do so in the daemon, too.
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
