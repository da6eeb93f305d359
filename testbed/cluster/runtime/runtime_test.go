package runtime

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"github.com/mootkube/moot/testbed"
	"github.com/mootkube/moot/testbed/caller"
	"github.com/mootkube/moot/testbed/harness"
)

const (
	runtimePause   = "moot.example/pause:1"
	runtimePlugins = "/var/lib/cni/plugins"
	runtimeSocket  = "/run/containerd/containerd.sock"
	runtimeLog     = "/var/log/containerd.log"
	runtimeConfig  = `version = 2
[plugins."io.containerd.grpc.v1.cri"]
  sandbox_image = "` + runtimePause + `"
  restrict_oom_score_adj = true
  [plugins."io.containerd.grpc.v1.cri".cni]
    bin_dir = "` + runtimePlugins + `"
`
)

// external is a cluster whose nodes use an external containerd.
type external struct {
	*harness.Space
	via      string            // uses the built-in containerd
	programs map[string]string // for each other node, the subdirectory of Bin with its containerd
	stop     map[string]func() error
}

// Runtime switches all nodes except the first to an external containerd, each to a different
// version. Pods must work there and survive restarts of the daemon and of containerd.
func Runtime(ctx context.Context, b *harness.Bed) (err error) {
	s, err := b.NewSpace(ctx, "runtime", b.Nodes[0])
	if err != nil {
		return err
	}
	e := &external{Space: s, via: b.Nodes[0], stop: map[string]func() error{},
		programs: map[string]string{b.Nodes[1]: "containerd-debian", b.Nodes[2]: "containerd-2"}}
	defer func() {
		for node, stop := range e.stop {
			if err != nil {
				said, _ := os.ReadFile(e.File(node, runtimeLog))
				_, _ = fmt.Fprintf(e.Options.Progress, "containerd on %s says:\n%s\n", node, said)
			}
			err = errors.Join(err, stop())
		}
	}()
	return b.CheckInOrder(ctx, []harness.Check{
		{What: "pods in the embedded containerd", Try: e.deploy},
		{What: "two nodes change the runtime", Try: e.change},
		{What: "images", Try: e.images},
		{What: "Services, names, exec, logs and metrics", Try: e.use},
		{What: "daemons are restarted", Try: e.restartDaemons},
		{What: "containerd is killed", Try: e.restartRuntimes},
		{What: "a node loses power", Try: e.reboot},
		{What: "a node returns to the embedded containerd", Try: e.back},
		{What: "reset", Try: e.reset},
	})
}

func (e *external) others() []string { return slices.Sorted(maps.Keys(e.programs)) }

// begin starts a node's containerd, which runs until its stop is called.
func (e *external) begin(ctx context.Context, node string) {
	running, kill := context.WithCancel(ctx)
	ended := make(chan error, 1)
	go func() {
		code, err := e.Exec(running, node, testbed.Command{
			Argv: []string{"sh", "-c", `PATH=$(dirname "$(command -v moot)")/$0:$PATH
				exec containerd --config /var/lib/containerd.toml >>` + runtimeLog + ` 2>&1`, e.programs[node]},
		})
		if running.Err() == nil {
			err = errors.Join(err, fmt.Errorf("containerd on %s ended with exit status %d", node, code))
		} else {
			err = nil // it was told to end
		}
		ended <- err
	}()
	e.stop[node] = func() error {
		kill()
		delete(e.stop, node)
		return <-ended
	}
}

func (e *external) deploy(ctx context.Context) (string, error) {
	if err := e.Deploy(ctx, e.via, "web", 6); err != nil {
		return "", err
	}
	return "6 run on all nodes", e.Settle(ctx, e.via, "web", e.Nodes)
}

func (e *external) change(ctx context.Context) (string, error) {
	for _, node := range e.others() {
		if err := os.WriteFile(e.File(node, "/var/lib/containerd.toml"), []byte(runtimeConfig), 0o600); err != nil {
			return "", err
		}
		if err := e.preload(ctx, node); err != nil {
			return "", err
		}
		if _, err := e.On(ctx, node, nil, "sh", "-ec", `mkdir -p `+runtimePlugins+`
			cp "$(dirname "$(command -v moot)")/containerd-debian/loopback" `+runtimePlugins); err != nil {
			return "", err
		}
		e.begin(ctx, node)
		if err := e.turn(ctx, node, "container-runtime-endpoint: unix://"+runtimeSocket); err != nil {
			return "", err
		}
	}
	if err := e.Settle(ctx, e.via, "web", e.Nodes); err != nil {
		return "", err
	}
	versions, err := e.Kubectl(ctx, e.via, "get", "nodes", "-o", `jsonpath={range .items[*]}{.metadata.name} {.status.nodeInfo.containerRuntimeVersion}, {end}`)
	return versions + " and all pods are ready", err
}

// turn switches a node's runtime as documented. It first tries to do so without stopping the pods.
func (e *external) turn(ctx context.Context, node, setting string) error {
	if _, err := e.On(ctx, node, nil, "sh", "-c", `mkdir -p /etc/moot && echo "$0" >/etc/moot/config.yaml`, setting); err != nil {
		return err
	}
	err := e.Eventually(ctx, "the check finds pods", func(ctx context.Context) error {
		out, err := e.On(ctx, node, nil, "moot", "check")
		if err == nil {
			return errors.New("it finds nothing wrong")
		}
		if !strings.Contains(out, "pods still run") {
			return fmt.Errorf("%w: %s", err, out)
		}
		return nil
	})
	if err != nil {
		return err
	}
	if err := e.Stop(ctx, node); err != nil {
		return err
	}
	if _, err := e.On(ctx, node, nil, "moot", "reset", "--keep-data", "--yes"); err != nil {
		return err
	}
	return e.Start(ctx, node)
}

// preload puts images where the daemon imports them from when it starts.
func (e *external) preload(ctx context.Context, node string) error {
	dir := e.File(node, "/var/lib/moot/images")
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	image := testbed.ImageSpec{Name: runtimePause, Binary: filepath.Join(e.Options.Bin, "pause")}
	if err := testbed.BuildImage(image, filepath.Join(dir, "pause.tar")); err != nil {
		return err
	}
	return e.BuildWebImage(ctx, testbed.DemoImage, filepath.Join(dir, "web.tar"))
}

// images has each node import an image, list it and remove it.
func (e *external) images(ctx context.Context) (string, error) {
	const name = "moot.example/further:1"
	for _, node := range e.others() {
		for _, do := range [][]string{{"import", "--name", name, "/var/lib/moot/images/pause.tar"}, {"ls"}, {"rm", name}} {
			out, err := e.On(ctx, node, nil, append([]string{"moot", "image"}, do...)...)
			if err != nil {
				return "", err
			}
			if !strings.Contains(out, name) {
				return "", fmt.Errorf("moot image %s on %s does not name %s:\n%s", do[0], node, name, out)
			}
		}
	}
	return "imported, listed and removed", nil
}

// use exercises the pods on the switched nodes.
func (e *external) use(ctx context.Context) (string, error) {
	pods, err := e.Pods(ctx, e.via, "web")
	if err != nil {
		return "", err
	}
	for _, pod := range pods {
		in := e.PodPlace(e.via, pod.Name) // by kubectl exec
		if err := e.Eventually(ctx, "the Service answers "+pod.Name, func(ctx context.Context) error { return harness.Get(ctx, in, "http://web/") }); err != nil {
			return "", err
		}
		report, err := in.AskOne(ctx, harness.Question{Tries: 100}, "web:80")
		if err == nil {
			err = in.Answered([]caller.Report{report})
		}
		if err != nil {
			return "", err
		}
		logs, err := e.Kubectl(ctx, e.via, "-n", e.Name, "logs", pod.Name)
		if err != nil || !strings.Contains(logs, "web: serving") {
			return "", fmt.Errorf("the log of %s on %s is %q, %w", pod.Name, pod.Spec.NodeName, logs, err)
		}
	}
	var top string
	err = e.Eventually(ctx, "kubectl top pods", func(ctx context.Context) (err error) {
		top, err = e.Kubectl(ctx, e.via, "-n", e.Name, "top", "pods", "--containers", "--no-headers")
		if err == nil && (strings.Count(top, " web ") != len(pods) || strings.Contains(top, " 0Mi")) {
			err = fmt.Errorf("of %d pods it knows:\n%s", len(pods), top)
		}
		return err
	})
	return fmt.Sprintf("all %d pods, 100 requests from each", len(pods)), err
}

// containers returns the containers of all pods, by ID.
func (e *external) containers(ctx context.Context) (map[string]string, error) {
	pods, err := e.Pods(ctx, e.via, "web")
	ids := map[string]string{}
	for _, pod := range pods {
		for _, c := range pod.Status.ContainerStatuses {
			ids[pod.Name] = fmt.Sprintf("%s, restarted %d times", c.ContainerID, c.RestartCount)
		}
	}
	return ids, err
}

// waitHealthy waits until all pods are ready, and compares their containers with before.
func (e *external) waitHealthy(ctx context.Context, before map[string]string) error {
	if err := e.Settle(ctx, e.via, "web", e.Nodes); err != nil {
		return err
	}
	now, err := e.containers(ctx)
	if err != nil {
		return err
	}
	for pod, container := range before {
		if now[pod] != container {
			return fmt.Errorf("the container of %s is %s, was %s", pod, now[pod], container)
		}
	}
	return nil
}

func (e *external) restartDaemons(ctx context.Context) (string, error) {
	before, err := e.containers(ctx)
	if err != nil {
		return "", err
	}
	pods, err := e.Pods(ctx, e.via, "web")
	if err != nil {
		return "", err
	}
	for _, node := range e.others() {
		if err := e.Stop(ctx, node); err != nil {
			return "", err
		}
		for _, pod := range pods {
			if pod.Spec.NodeName != node {
				continue
			}
			if err := harness.Get(ctx, e.NodePlace(node), "http://"+pod.Status.PodIP+":8080/"); err != nil {
				return "", err
			}
		}
		if err := e.Start(ctx, node); err != nil {
			return "", err
		}
		if err := e.waitHealthy(ctx, before); err != nil {
			return "", err
		}
	}
	return "pods answered meanwhile, and have the same containers", nil
}

func (e *external) restartRuntimes(ctx context.Context) (string, error) {
	before, err := e.containers(ctx)
	if err != nil {
		return "", err
	}
	for _, node := range e.others() {
		if err := e.stop[node](); err != nil {
			return "", err
		}
		e.begin(ctx, node)
	}
	if err := e.Scale(ctx, e.via, "web", 9); err != nil {
		return "", err
	}
	return "3 further pods run, the others have the same containers", e.waitHealthy(ctx, before)
}

// reboot starts the daemon once before containerd, and then after it.
func (e *external) reboot(ctx context.Context) (string, error) {
	node := e.others()[0]
	if err := e.stop[node](); err != nil {
		return "", err
	}
	if err := e.Crash(ctx, node); err != nil {
		return "", err
	}
	if err := e.Start(ctx, node); err == nil || !strings.Contains(err.Error(), "start the container runtime") {
		return "", fmt.Errorf("without containerd %s starts, or does not say what to do: %w", node, err)
	}
	e.begin(ctx, node)
	err := e.Eventually(ctx, "containerd on "+node, func(ctx context.Context) error {
		_, err := e.On(ctx, node, nil, "test", "-S", runtimeSocket)
		return err
	})
	if err != nil {
		return "", err
	}
	if err := e.Start(ctx, node); err != nil {
		return "", err
	}
	return "its pods run again", e.runs(ctx, node, 12)
}

// runs waits until some of the pods are on a node.
func (e *external) runs(ctx context.Context, node string, replicas int) error {
	if err := e.Scale(ctx, e.via, "web", replicas); err != nil {
		return err
	}
	if err := e.Settle(ctx, e.via, "web", e.Nodes); err != nil {
		return err
	}
	pods, err := e.Pods(ctx, e.via, "web")
	if err == nil && !slices.ContainsFunc(pods, func(p corev1.Pod) bool { return p.Spec.NodeName == node }) {
		err = fmt.Errorf("%s has none of the pods: %s", node, harness.Describe(pods))
	}
	return err
}

func (e *external) back(ctx context.Context) (string, error) {
	node := e.others()[0]
	if err := e.turn(ctx, node, ""); err != nil {
		return "", err
	}
	return "its pods run again", e.runs(ctx, node, 15)
}

// reset removes a node and checks what is left in its containerd.
func (e *external) reset(ctx context.Context) (string, error) {
	for _, node := range e.others() {
		if out, err := e.On(ctx, node, nil, "moot", "reset", "--yes"); err != nil {
			return "", fmt.Errorf("%w: %s", err, out)
		}
		left, err := e.On(ctx, node, nil, "sh", "-c", `$(dirname "$(command -v moot)")/containerd-debian/ctr -n k8s.io containers ls -q; ls `+runtimePlugins+`; moot reset`)
		if err != nil || left != "loopback\nnothing of Moot is on this machine" {
			return "", fmt.Errorf("left on %s, %w:\n%s", node, err, left)
		}
	}
	return "no pod is left in containerd, and no other trace of Moot", nil
}
