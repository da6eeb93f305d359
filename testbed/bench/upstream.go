package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"io/fs"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"syscall"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/tools/clientcmd"
)

// upstreamNode is upstream Kubernetes on one node: etcd, containerd and the five Kubernetes
// processes. They have default settings, except where the testbed needs others. There is no DNS
// and no volume provisioner.
//
// With members, it is one of several control plane nodes in kubeadm's stacked topology. A process
// that exits is then restarted. Readiness is reported at once, because a single member never
// becomes ready.
type upstreamNode struct {
	dir, name, ip string
	bin           string
	members       members
	keys          string // directory with what the members share, which the first of them fills
}

// runUpstream acts as upstream's service manager, and returns on an error or, on a member, when ctx
// ends. The kernel kills its children when their parent thread dies, so a SIGKILL of this process
// stops them all.
func runUpstream(ctx context.Context, args []string) error {
	runtime.LockOSThread()
	var r upstreamNode
	flags := flag.NewFlagSet(roleUpstream, flag.ContinueOnError)
	flags.StringVar(&r.dir, "data-dir", "", "directory that survives")
	flags.StringVar(&r.name, "node-name", "", "name of the node")
	flags.StringVar(&r.ip, "node-ip", "", "address of the node")
	flags.Func("members", "all control planes, as name=address,…", r.members.set)
	flags.StringVar(&r.keys, "keys", "", "directory that the members share")
	if err := flags.Parse(args); err != nil {
		return err
	}
	self, err := os.Executable()
	if err != nil {
		return err
	}
	r.bin = filepath.Dir(self)
	if err := r.configure(); err != nil {
		return err
	}
	if len(r.members) > 0 {
		return r.runMember(ctx)
	}
	for _, argv := range [][]string{r.etcd(), r.containerd(), r.apiserver()} {
		if err := r.start(argv); err != nil {
			return err
		}
	}
	client, err := r.awaitAPI()
	if err != nil {
		return err
	}
	for _, argv := range [][]string{r.controllers(), r.scheduler(), r.kubelet(), r.proxy()} {
		if err := r.start(argv); err != nil {
			return err
		}
	}
	if err := r.awaitNode(client); err != nil {
		return err
	}
	if err := notifyReady(); err != nil {
		return err
	}
	select {}
}

// runMember runs all programs until ctx ends, each from a thread that outlives it.
func (r upstreamNode) runMember(ctx context.Context) error {
	if err := r.routePods(); err != nil {
		return err
	}
	var programs sync.WaitGroup
	for _, argv := range [][]string{
		r.etcd(), r.containerd(), r.apiserver(), r.controllers(), r.scheduler(), r.kubelet(), r.proxy(),
	} {
		programs.Go(func() {
			runtime.LockOSThread()
			for ctx.Err() == nil {
				err := r.command(ctx, argv).Run()
				fmt.Fprintf(os.Stderr, "%s has ended: %v\n", argv[0], err)
				select {
				case <-time.After(again):
				case <-ctx.Done():
				}
			}
		})
	}
	if err := notifyReady(); err != nil {
		return err
	}
	programs.Wait()
	return nil
}

// stopTimeout is how long a program may take to exit after SIGTERM.
const stopTimeout = 5 * time.Second

// again is the delay before a process is restarted.
const again = time.Second

// routePods adds routes to the pods of the other members, which are on the same link.
func (r upstreamNode) routePods() error {
	for i, m := range r.members {
		if m.name == r.name {
			continue
		}
		out, err := exec.Command("ip", "route", "replace", podRange(i), "via", m.ip).CombinedOutput()
		if err != nil {
			return fmt.Errorf("route to the pods of %s: %w: %s", m.name, err, out)
		}
	}
	return os.WriteFile("/proc/sys/net/ipv4/ip_forward", []byte("1"), 0)
}

func notifyReady() error {
	conn, err := net.Dial("unixgram", os.Getenv("NOTIFY_SOCKET"))
	if err != nil {
		return fmt.Errorf("say ready: %w", err)
	}
	_, err = io.WriteString(conn, "READY=1\nSTATUS=ready")
	return errors.Join(err, conn.Close())
}

// start runs a program from the calling thread.
func (r upstreamNode) start(argv []string) error {
	cmd := r.command(context.Background(), argv)
	if err := cmd.Start(); err != nil {
		return fmt.Errorf("start %s: %w", argv[0], err)
	}
	go func() {
		err := cmd.Wait()
		fmt.Fprintf(os.Stderr, "%s has ended: %v\n", argv[0], err)
		os.Exit(1)
	}()
	return nil
}

func (r upstreamNode) command(ctx context.Context, argv []string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, filepath.Join(r.bin, argv[0]), argv[1:]...)
	cmd.Cancel, cmd.WaitDelay = func() error { return cmd.Process.Signal(syscall.SIGTERM) }, stopTimeout
	cmd.Env = []string{"PATH=" + r.bin + ":/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin", "HOME=/root"}
	cmd.Stdout, cmd.Stderr = os.Stdout, os.Stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	return cmd
}

func (r upstreamNode) awaitAPI() (kubernetes.Interface, error) {
	config, err := clientcmd.BuildConfigFromFlags("", r.admin())
	if err != nil {
		return nil, err
	}
	client, err := kubernetes.NewForConfig(config)
	if err != nil {
		return nil, err
	}
	rest := client.Discovery().RESTClient()
	err = poll(context.Background(), 20*time.Millisecond, func(ctx context.Context) bool {
		code := 0
		rest.Get().AbsPath("/readyz").Do(ctx).StatusCode(&code)
		return code == http.StatusOK
	})
	return client, err
}

func (r upstreamNode) awaitNode(client kubernetes.Interface) error {
	return poll(context.Background(), 50*time.Millisecond, func(ctx context.Context) bool {
		node, err := client.CoreV1().Nodes().Get(ctx, r.name, metav1.GetOptions{})
		return err == nil && nodeReady(node, time.Time{})
	})
}

func (r upstreamNode) admin() string          { return filepath.Join(r.dir, "kubeconfig") }
func (r upstreamNode) pki(name string) string { return filepath.Join(r.dir, "pki", name) }

// configure writes keys and files, once.
func (r upstreamNode) configure() error {
	if _, err := os.Stat(r.admin()); err == nil {
		return nil
	} else if !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	keys, err := r.keyring()
	if err != nil {
		return err
	}
	steps := []func() error{
		func() error {
			return keys.issue("apiserver", "kube-apiserver", nil, []string{"127.0.0.1", r.ip, "10.43.0.1", "kubernetes.default.svc"})
		},
		func() error {
			return keys.issue("apiserver-kubelet", "kube-apiserver-kubelet-client", []string{"system:masters"}, nil)
		},
		func() error { return keys.issue("kubelet", r.name, nil, []string{r.name, r.ip}) },
		func() error {
			return keys.kubeconfig(r.pki("kubelet.conf"), "system:node:"+r.name, "system:nodes")
		},
		func() error { return keys.kubeconfig(r.pki("controllers.conf"), "system:kube-controller-manager") },
		func() error { return keys.kubeconfig(r.pki("scheduler.conf"), "system:kube-scheduler") },
		func() error { return keys.kubeconfig(r.pki("proxy.conf"), "system:kube-proxy") },
		r.writeFiles,
		func() error { return keys.kubeconfig(r.admin(), "admin", "system:masters") },
	}
	for _, step := range steps {
		if err := step(); err != nil {
			return fmt.Errorf("configure: %w", err)
		}
	}
	return nil
}

// keyring returns the CA and the service account key: the machine's own, or the shared ones.
func (r upstreamNode) keyring() (*keyring, error) {
	create := func(dir string) (*keyring, error) {
		k, err := newKeyring(dir)
		if err != nil {
			return nil, err
		}
		return k, k.issue("service-account", "service-account", nil, nil)
	}
	if r.keys == "" {
		return create(r.pki(""))
	}
	if _, err := os.Stat(r.keys); errors.Is(err, fs.ErrNotExist) {
		if _, err := create(r.keys); err != nil {
			return nil, err
		}
	}
	return openKeyring(r.keys, r.pki(""))
}

func (r upstreamNode) writeFiles() error {
	files := map[string]string{
		r.pki("containerd.toml"): containerdConfig,
		r.pki("kubelet.yaml"):    strings.NewReplacer("PKI", r.pki("")).Replace(kubeletConfig),
		r.pki("proxy.yaml"):      strings.NewReplacer("CONF", r.pki("proxy.conf"), "NODE", r.name).Replace(proxyConfig),
		// The same network plugin as on the other side, with the range that the
		// one node gets.
		"/etc/cni/net.d/10-bench.conflist": strings.Replace(networkConfig, "RANGE", podRange(r.members.index(r.name)), 1),
	}
	for path, content := range files {
		if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
			return err
		}
		if err := os.WriteFile(path, []byte(content), 0o644); err != nil {
			return err
		}
	}
	plugin, err := os.ReadFile(filepath.Join(r.bin, "moot-shim"))
	if err != nil {
		return err
	}
	if err := os.MkdirAll("/opt/cni/bin", 0o755); err != nil {
		return err
	}
	return os.WriteFile("/opt/cni/bin/moot", plugin, 0o755)
}
