package runtime

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/mootkube/moot/node/leftover"
)

// stopTimeout is how long containers may take to stop. They may have data that a reset does not
// remove.
const stopTimeout = 10 * time.Second

// Leftovers lists what a reset removes: running pods, and the runtime's files outside its data and
// state directories. It needs neither the server nor its databases.
func Leftovers(cfg Config) ([]leftover.Item, error) {
	shims, err := cfg.shims()
	if err != nil {
		return nil, err
	}
	var items []leftover.Item
	if len(shims) > 0 {
		items = append(items, leftover.Item{Name: fmt.Sprintf("running pods: %d, with all their processes", len(shims)), Remove: cfg.endPods})
	}
	return append(items, leftover.File("network plugin", cfg.PluginFile())...), nil
}

// PluginFile returns the path of the network plugin.
func (c *Config) PluginFile() string { return filepath.Join(c.CNIBinDir, pluginName) }

// shims returns this runtime's shim processes, one for each pod. The name alone does not identify
// them, since other runtimes use it too, so it checks the socket argument. It skips shims inside
// containers, whose socket may have the same path.
func (c *Config) shims() ([]leftover.Process, error) {
	all, err := leftover.Processes()
	if err != nil {
		return nil, err
	}
	found := slices.DeleteFunc(all, func(p leftover.Process) bool { return !c.isShim(p) || !p.InSameNamespaces() })
	// A child that a shim has just forked looks like the shim until it calls exec.
	return slices.DeleteFunc(slices.Clone(found), func(p leftover.Process) bool {
		return slices.ContainsFunc(found, func(shim leftover.Process) bool { return shim.PID == p.Parent })
	}), nil
}

func (c *Config) isShim(p leftover.Process) bool {
	i := slices.Index(p.Args, "-address")
	return filepath.Base(p.Args[0]) == shimName && i >= 0 && i+1 < len(p.Args) && p.Args[i+1] == c.SocketPath()
}

// OthersRunPods reports whether another runtime has containers in cgroups whose paths begin with
// groups. Such containers keep running after their kubelet has stopped.
func OthersRunPods(cfg Config, groups string) (bool, error) {
	all, err := leftover.Processes()
	if err != nil {
		return false, err
	}
	others := slices.DeleteFunc(slices.Clone(all), func(p leftover.Process) bool {
		name := filepath.Base(p.Args[0])
		return !strings.HasPrefix(name, "containerd-shim") && name != "conmon" || cfg.isShim(p)
	})
	return slices.ContainsFunc(leftover.Descendants(all, others), func(p leftover.Process) bool {
		cgroups, err := os.ReadFile(fmt.Sprintf("/proc/%d/cgroup", p.PID))
		return err == nil && strings.Contains(string(cgroups), ":"+groups)
	}), nil
}

// endPods stops the containers first: killing a shim would leave its containers running.
func (c *Config) endPods(ctx context.Context) error {
	for {
		shims, err := c.shims()
		if err != nil || len(shims) == 0 {
			return err
		}
		all, err := leftover.Processes()
		if err != nil {
			return err
		}
		if err := leftover.End(ctx, leftover.Descendants(all, shims), stopTimeout); err != nil {
			return err
		}
		if err := leftover.Kill(ctx, shims); err != nil {
			return err
		}
	}
}
