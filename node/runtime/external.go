package runtime

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/containerd/containerd/v2/pkg/namespaces"
	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"
	cri "k8s.io/cri-api/pkg/apis/runtime/v1"

	"github.com/mootkube/moot/node/leftover"
)

// External describes a container runtime that runs outside the daemon, from its answers over CRI.
type External struct {
	Socket  string
	Name    string // such as containerd or cri-o
	Version string
	// CNIConfDir and CNIBinDir are its directories for CNI configuration and plugins, or the
	// defaults if it does not report them.
	CNIConfDir, CNIBinDir string
	// CgroupDriver is "cgroupfs" or "systemd", or empty if it does not report one.
	CgroupDriver string
	// NoLoopback is set if it needs the CNI plugin loopback and that plugin is missing.
	NoLoopback bool
	// Outdated is set if the next version of Kubernetes will not support it.
	Outdated bool
}

func (e External) String() string { return e.Name + " " + e.Version }

// externalTimeout is how long a runtime may take to answer.
const externalTimeout = 10 * time.Second

// Describe queries the runtime at a socket. Its errors tell the user what to do.
func Describe(ctx context.Context, socket string) (External, error) {
	ctx, cancel := context.WithTimeout(ctx, externalTimeout)
	defer cancel()
	usual := DefaultConfig()
	e := External{Socket: socket, CNIConfDir: usual.CNIConfDir, CNIBinDir: usual.CNIBinDir}
	err := e.call(ctx, func(ctx context.Context, client cri.RuntimeServiceClient) error {
		version, err := client.Version(ctx, &cri.VersionRequest{})
		if err != nil {
			return e.explain(err)
		}
		e.Name, e.Version = version.GetRuntimeName(), version.GetRuntimeVersion()
		verbose, err := client.Status(ctx, &cri.StatusRequest{Verbose: true})
		if err != nil {
			return fmt.Errorf("ask %s for its status: %w", e, err)
		}
		e.read(verbose.GetInfo())
		// If this call is not implemented, the kubelet of Kubernetes 1.37 uses its own setting, and
		// that of 1.38 does not start.
		config, err := client.RuntimeConfig(ctx, &cri.RuntimeConfigRequest{})
		if e.Outdated = status.Code(err) == codes.Unimplemented; e.Outdated {
			return nil
		}
		if err != nil {
			return fmt.Errorf("ask %s for its cgroup driver: %w", e, err)
		}
		if linux := config.GetLinux(); linux != nil {
			e.CgroupDriver = map[cri.CgroupDriver]string{cri.CgroupDriver_SYSTEMD: "systemd", cri.CgroupDriver_CGROUPFS: "cgroupfs"}[linux.GetCgroupDriver()]
		}
		return nil
	})
	return e, err
}

// call connects to the runtime for the duration of ask.
func (e External) call(ctx context.Context, ask func(context.Context, cri.RuntimeServiceClient) error) error {
	info, err := os.Stat(e.Socket)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return fmt.Errorf("there is no socket %s: start the container runtime, or correct the path", e.Socket)
	case err != nil:
		return fmt.Errorf("look at the container runtime's socket: %w", err)
	case info.Mode()&fs.ModeSocket == 0:
		return fmt.Errorf("%s is not a socket", e.Socket)
	}
	conn, err := grpc.NewClient("unix://"+e.Socket, grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		return fmt.Errorf("connect to %s: %w", e.Socket, err)
	}
	defer func() { _ = conn.Close() }()
	return ask(ctx, cri.NewRuntimeServiceClient(conn))
}

// explain turns the error of a Version call into advice.
func (e External) explain(err error) error {
	if status.Code(err) == codes.Unimplemented {
		return fmt.Errorf("what answers at %s does not speak CRI v1, which Kubernetes needs: update containerd to 1.6 or later, and take \"cri\" out of disabled_plugins in /etc/containerd/config.toml, where Docker's package has it", e.Socket)
	}
	return fmt.Errorf("no container runtime answers at %s: %w; Docker needs cri-dockerd", e.Socket, err)
}

// read parses the configuration in containerd's verbose status.
func (e *External) read(info map[string]string) {
	var network struct {
		PluginDirs    []string
		PluginConfDir string
	}
	if json.Unmarshal([]byte(info["cniconfig"]), &network) == nil {
		e.CNIConfDir = cmp.Or(network.PluginConfDir, e.CNIConfDir)
		e.CNIBinDir = cmp.Or(append(network.PluginDirs, e.CNIBinDir)...)
	}
	var config struct {
		CNI        struct{ UseInternalLoopback bool }
		Containerd *struct {
			DefaultRuntimeName string
			Runtimes           map[string]struct {
				Options struct{ SystemdCgroup bool }
			}
		}
	}
	if json.Unmarshal([]byte(info["config"]), &config) == nil && config.Containerd != nil {
		e.NoLoopback = !config.CNI.UseInternalLoopback && !slices.ContainsFunc(network.PluginDirs, func(dir string) bool {
			_, err := os.Stat(filepath.Join(dir, "loopback"))
			return err == nil
		})
		e.CgroupDriver = "cgroupfs"
		if config.Containerd.Runtimes[config.Containerd.DefaultRuntimeName].Options.SystemdCgroup {
			e.CgroupDriver = "systemd"
		}
	}
}

// RunningPods counts the running pods. Only Socket must be set.
func (e External) RunningPods(ctx context.Context) (int, error) {
	ctx, cancel := context.WithTimeout(ctx, externalTimeout)
	defer cancel()
	running := 0
	err := e.call(ctx, func(ctx context.Context, client cri.RuntimeServiceClient) error {
		pods, err := client.ListPodSandbox(ctx, &cri.ListPodSandboxRequest{Filter: &cri.PodSandboxFilter{
			State: &cri.PodSandboxStateValue{State: cri.PodSandboxState_SANDBOX_READY},
		}})
		running = len(pods.GetItems())
		return err
	})
	return running, err
}

// RunningPods counts the running pods of the embedded containerd. The daemon need not run.
func RunningPods(cfg Config) (int, error) {
	shims, err := cfg.shims()
	return len(shims), err
}

// Leftovers lists what a reset removes from the runtime: the network plugin and all pods. All pods
// are this node's, because a kubelet deletes any others.
func (e External) Leftovers(ctx context.Context) ([]leftover.Item, error) {
	ctx, cancel := context.WithTimeout(ctx, externalTimeout)
	defer cancel()
	var items []leftover.Item
	err := e.call(ctx, func(ctx context.Context, client cri.RuntimeServiceClient) error {
		pods, err := client.ListPodSandbox(ctx, &cri.ListPodSandboxRequest{})
		if n := len(pods.GetItems()); n > 0 {
			items = append(items, leftover.Item{Name: fmt.Sprintf("pods in %s: %d, with all their processes", e, n), Remove: e.endPods})
		}
		return err
	})
	if e.CNIBinDir != DefaultConfig().CNIBinDir { // else it is the one that is always looked for
		items = append(items, leftover.File("network plugin", filepath.Join(e.CNIBinDir, pluginName))...)
	}
	return items, err
}

// endPods stops containers gracefully before it removes their pods, because they may have data
// elsewhere.
func (e External) endPods(ctx context.Context) error {
	return e.call(ctx, func(ctx context.Context, client cri.RuntimeServiceClient) error {
		containers, err := client.ListContainers(ctx, &cri.ListContainersRequest{})
		if err != nil {
			return fmt.Errorf("list containers of %s: %w", e, err)
		}
		var stopping errgroup.Group
		for _, c := range containers.GetContainers() {
			stopping.Go(func() error {
				_, err := client.StopContainer(ctx, &cri.StopContainerRequest{ContainerId: c.GetId(), Timeout: int64(stopTimeout.Seconds())})
				return err
			})
		}
		errs := []error{stopping.Wait()}
		pods, err := client.ListPodSandbox(ctx, &cri.ListPodSandboxRequest{})
		errs = append(errs, err)
		for _, pod := range pods.GetItems() {
			_, stopErr := client.StopPodSandbox(ctx, &cri.StopPodSandboxRequest{PodSandboxId: pod.GetId()})
			_, err := client.RemovePodSandbox(ctx, &cri.RemovePodSandboxRequest{PodSandboxId: pod.GetId()})
			errs = append(errs, stopErr, err)
		}
		if err := errors.Join(errs...); err != nil {
			return fmt.Errorf("end pods in %s: %w", e, err)
		}
		return nil
	})
}

// Prepare sets up the node for this runtime. It installs the network plugin, links cfg's socket
// path to the runtime's socket, and imports the archives in the preload directory.
func (e External) Prepare(ctx context.Context, cfg Config) error {
	cfg.CNIBinDir = e.CNIBinDir
	r := &Runtime{cfg: cfg}
	if err := r.install(); err != nil {
		return err
	}
	if err := e.link(cfg.SocketPath()); err != nil {
		return fmt.Errorf("link to the container runtime: %w", err)
	}
	if len(archivesIn(cfg.PreloadDir())) == 0 {
		return nil
	}
	client, err := Connect(ctx, e.Socket)
	if err != nil {
		cfg.Log.Warn("images are not preloaded", "directory", cfg.PreloadDir(), "error", err)
		return nil
	}
	defer func() { _ = client.Close() }()
	if err := os.MkdirAll(cfg.rootDir(), 0o711); err != nil {
		return fmt.Errorf("create runtime directory: %w", err)
	}
	r.preload(namespaces.WithNamespace(ctx, Namespace), client)
	return ctx.Err()
}

// link makes path a symbolic link to the runtime's socket. It replaces an old link atomically,
// because the node finds its pods through that link.
func (e External) link(path string) error {
	if LinkedRuntime(path) == e.Socket {
		return nil
	}
	fresh := path + ".new"
	if err := os.Remove(fresh); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err := os.Symlink(e.Socket, fresh); err != nil {
		return err
	}
	return os.Rename(fresh, path)
}

// LinkedRuntime returns the external runtime's socket that [External.Prepare] linked socket to. It
// returns "" if socket is not a link.
func LinkedRuntime(socket string) string {
	target, err := os.Readlink(socket)
	if err != nil {
		return ""
	}
	return target
}
