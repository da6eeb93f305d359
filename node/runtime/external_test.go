package runtime

import (
	"log/slog"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"google.golang.org/grpc"
)

// TestExternal connects a second node to a running containerd, and then removes that node's pods
// from it.
func TestExternal(t *testing.T) {
	n := inside(t)
	if n == nil {
		return
	}
	ctx := t.Context()
	n.start()
	e, err := Describe(ctx, n.cfg.SocketPath())
	must(t, err)
	want := External{
		Socket: n.cfg.SocketPath(), Name: "containerd", Version: e.Version,
		CNIConfDir: n.cfg.CNIConfDir, CNIBinDir: n.cfg.CNIBinDir, CgroupDriver: "cgroupfs",
	}
	if e != want || e.Version == "" {
		t.Errorf("runtime described as %+v, want %+v", e, want)
	}

	cfg := n.cfg
	cfg.DataDir, cfg.StateDir, cfg.Log = filepath.Join(t.TempDir(), "node"), "/run/node", slog.Default()
	must(t, os.Mkdir(cfg.StateDir, 0o700))
	saveImage(t, filepath.Join(cfg.PreloadDir(), "app.tar.gz"), "app:1", appImage(t))
	must(t, e.Prepare(ctx, cfg))
	if got := LinkedRuntime(cfg.SocketPath()); got != e.Socket {
		t.Errorf("the node's socket links to %q, want %s", got, e.Socket)
	}
	images, err := List(ctx, cfg.SocketPath())
	must(t, err)
	if len(images) != 2 || images[0].Name != "docker.io/library/app:1" {
		t.Errorf("images listed through the node's socket: %v, want app:1 and the pause image", images)
	}

	pod := n.runPod(ctx, "web")
	pod.run(ctx, "docker.io/library/app:1", "server")
	pod.wantLog("server", "serving")
	for _, count := range []func() (int, error){
		func() (int, error) { return e.RunningPods(ctx) }, func() (int, error) { return RunningPods(n.cfg) },
	} {
		if running, err := count(); running != 1 || err != nil {
			t.Errorf("counted %d pods, %v; want 1", running, err)
		}
	}
	items, err := e.Leftovers(ctx)
	must(t, err)
	if len(items) != 2 || !strings.HasPrefix(items[0].Name, "pods in containerd ") || items[1].Name != "network plugin "+n.cfg.CNIBinDir+"/moot" {
		t.Fatalf("listed: %v", items)
	}
	for _, item := range items {
		must(t, item.Remove(ctx))
	}
	pod.wantLog("server", "stopping")
	wantClean(t, n)
	if items, err = e.Leftovers(ctx); len(items) > 0 || err != nil {
		t.Errorf("still listed: %v, %v", items, err)
	}
}

func TestDescribeSaysWhatIsWrong(t *testing.T) {
	dir := t.TempDir()
	listen := func(name string) net.Listener {
		l, err := net.Listen("unix", filepath.Join(dir, name))
		must(t, err)
		t.Cleanup(func() { _ = l.Close() })
		return l
	}
	must(t, os.WriteFile(filepath.Join(dir, "file"), nil, 0o600))
	web := &http.Server{Handler: http.NotFoundHandler(), ReadHeaderTimeout: externalTimeout}
	other := grpc.NewServer()
	docker, unaware := listen("docker"), listen("grpc")
	go func() { _ = web.Serve(docker) }()
	go func() { _ = other.Serve(unaware) }()
	t.Cleanup(func() {
		_ = web.Close()
		other.Stop()
	})
	for name, want := range map[string]string{
		"missing": "start the container runtime, or correct the path",
		"file":    "is not a socket",
		"docker":  "Docker needs cri-dockerd",
		"grpc":    "disabled_plugins",
	} {
		if _, err := Describe(t.Context(), filepath.Join(dir, name)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v, want an error with %q", name, err, want)
		}
	}
	if _, err := List(t.Context(), filepath.Join(dir, "grpc")); err == nil || !strings.Contains(err.Error(), "is not containerd") {
		t.Errorf("images of another runtime: %v", err)
	}
}

// TestReadsOldContainerd parses the status that containerd 1.6 reports.
func TestReadsOldContainerd(t *testing.T) {
	for driver, systemd := range map[string]string{"cgroupfs": "false", "systemd": "true"} {
		var e External
		e.read(map[string]string{
			"cniconfig": `{"PluginDirs":["/nowhere/cni"],"PluginConfDir":"/etc/cni/net.d","PluginMaxConfNum":1,"Prefix":"eth","Networks":[]}`,
			"config":    `{"containerd":{"defaultRuntimeName":"runc","runtimes":{"runc":{"runtimeType":"io.containerd.runc.v2","options":{"SystemdCgroup":` + systemd + `}}}}}`,
		})
		if want := (External{CNIConfDir: "/etc/cni/net.d", CNIBinDir: "/nowhere/cni", CgroupDriver: driver, NoLoopback: true}); e != want {
			t.Errorf("read %+v, want %+v", e, want)
		}
	}
}
