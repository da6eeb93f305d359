package runtime

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/mootkube/moot/testbed"
	"github.com/mootkube/moot/testbed/harness"
)

// imagePadding makes the download of an image take long enough for pulls to overlap.
const imagePadding = 50 << 20

// peerImages is a cluster of three nodes with a registry that needs a password.
type peerImages struct {
	*harness.Space
	registry testbed.Registry
	dir      string // for archives
	builds   int64
	pods     int
	private  string // an image that only the first node has pulled
}

// Images checks that nodes get images from each other, and only for pods that may use them.
func Images(ctx context.Context, b *harness.Bed) error {
	s, err := b.NewSpace(ctx, "images", b.Nodes[0])
	if err != nil {
		return err
	}
	p := &peerImages{Space: s}
	if p.dir, err = os.MkdirTemp("", "moot-images-"); err != nil {
		return err
	}
	defer func() { _ = os.RemoveAll(p.dir) }()
	if err := p.startRegistry(ctx); err != nil {
		return err
	}
	return b.CheckInOrder(ctx, []harness.Check{
		{What: "an image is imported on one node", Try: p.imported},
		{What: "all nodes pull an image at once", Try: p.together},
		{What: "a tag moves", Try: p.movedTag},
		{What: "pods without the password", Try: p.refused},
		{What: "the registry does not answer", Try: p.registryDown},
		{What: "peer-images is off on one node", Try: p.turnedOff},
	})
}

// startRegistry also creates the Secrets "right" and "wrong".
func (p *peerImages) startRegistry(ctx context.Context) (err error) {
	if p.registry, err = p.RegistryUp(ctx, "registry"); err != nil {
		return err
	}
	ca, err := os.ReadFile(p.registry.CAFile)
	if err != nil {
		return err
	}
	for _, node := range p.Nodes {
		if _, err := p.On(ctx, node, nil, "sh", "-c", `mkdir -p "$0" && echo "$1" >"$0/ca.crt"`, "/etc/moot/certs.d/"+p.registry.Host, string(ca)); err != nil {
			return err
		}
	}
	for secret, password := range map[string]string{"right": p.registry.Password, "wrong": "not the password"} {
		if _, err := p.Kubectl(ctx, p.Nodes[0], "-n", p.Name, "create", "secret", "docker-registry", secret,
			"--docker-server="+p.registry.Host, "--docker-username="+p.registry.Username, "--docker-password="+password); err != nil {
			return err
		}
	}
	return nil
}

// build writes an image that shares no layer with an earlier one.
func (p *peerImages) build(name, file string) error {
	p.builds++
	return testbed.BuildImage(testbed.ImageSpec{Name: name, Binary: filepath.Join(p.Options.Bin, "testbed-web"), Padding: imagePadding + p.builds}, file)
}

func (p *peerImages) push(ctx context.Context, tag string) (string, error) {
	file := filepath.Join(p.dir, "image.tar")
	if err := p.build(tag, file); err != nil {
		return "", err
	}
	return p.RegistryPush(ctx, p.registry.Name, file, tag)
}

// wantDownloads checks how often the registry has served an image of a repository: one
// configuration and one layer each time.
func (p *peerImages) wantDownloads(repository string, want int) error {
	log, err := os.ReadFile(p.registry.Log)
	if got := strings.Count(string(log), "GET /v2/"+repository+"/blobs/"); err == nil && got != 2*want {
		err = fmt.Errorf("the registry served %d blobs of %s, want %d", got, repository, 2*want)
	}
	return err
}

// start creates a pod that always pulls on each node. It waits until all run or, if refused
// is set, until all pulls have failed.
func (p *peerImages) start(ctx context.Context, image, secret string, refused bool, nodes ...string) (time.Duration, error) {
	client, err := p.Client(p.Nodes[0])
	if err != nil {
		return 0, err
	}
	pods, began := client.CoreV1().Pods(p.Name), time.Now()
	var names []string
	for _, node := range nodes {
		p.pods++
		pod := &corev1.Pod{ObjectMeta: metav1.ObjectMeta{Name: fmt.Sprintf("pod%d-%s", p.pods, node)}, Spec: corev1.PodSpec{
			NodeName: node, Containers: []corev1.Container{{Name: "web", Image: image, ImagePullPolicy: corev1.PullAlways}},
		}}
		if secret != "" {
			pod.Spec.ImagePullSecrets = []corev1.LocalObjectReference{{Name: secret}}
		}
		if _, err := pods.Create(ctx, pod, metav1.CreateOptions{}); err != nil {
			return 0, err
		}
		names = append(names, pod.Name)
	}
	for _, name := range names {
		var state corev1.ContainerState
		if err := p.Eventually(ctx, "the pull for "+name, func(ctx context.Context) error {
			pod, err := pods.Get(ctx, name, metav1.GetOptions{})
			if err != nil {
				return err
			}
			for _, status := range pod.Status.ContainerStatuses {
				if state = status.State; state.Running != nil || state.Waiting != nil && strings.Contains(state.Waiting.Reason, "ImagePull") {
					return nil
				}
			}
			return fmt.Errorf("state %s", &state)
		}); err != nil {
			return 0, err
		}
		if refused == (state.Running != nil) {
			return 0, fmt.Errorf("%s with %s and Secret %q: %s", name, image, secret, &state)
		}
		if refused { // or it would go on pulling
			if err := pods.Delete(ctx, name, metav1.DeleteOptions{}); err != nil {
				return 0, err
			}
		}
	}
	return time.Since(began), nil
}

func (p *peerImages) imported(ctx context.Context) (string, error) {
	const archive = "/var/lib/moot/imported.tar"
	image := p.registry.Host + "/imported:latest" // which the registry refuses
	if err := p.build(image, p.File(p.Nodes[0], archive)); err != nil {
		return "", err
	}
	if _, err := p.On(ctx, p.Nodes[0], nil, "moot", "image", "import", archive); err != nil {
		return "", err
	}
	took, err := p.start(ctx, image, "", false, p.Nodes...)
	return "pods run on all nodes after " + harness.Seconds(took), err
}

func (p *peerImages) together(ctx context.Context) (string, error) { return p.pullOnce(ctx, 1) }

func (p *peerImages) movedTag(ctx context.Context) (string, error) { return p.pullOnce(ctx, 2) }

// pullOnce pushes a new version of an image and starts it on all nodes.
func (p *peerImages) pullOnce(ctx context.Context, version int) (string, error) {
	image, err := p.push(ctx, "shared:latest")
	if err != nil {
		return "", err
	}
	took, err := p.start(ctx, image, "right", false, p.Nodes...)
	if err != nil {
		return "", err
	}
	return "one download from the registry; pods run on all nodes after " + harness.Seconds(took), p.wantDownloads("shared", version)
}

func (p *peerImages) refused(ctx context.Context) (_ string, err error) {
	if p.private, err = p.push(ctx, "private:1"); err != nil {
		return "", err
	}
	if _, err := p.start(ctx, p.private, "right", false, p.Nodes[0]); err != nil {
		return "", err
	}
	return "no node serves them the private image", p.wantRefused(ctx)
}

func (p *peerImages) wantRefused(ctx context.Context) error {
	for _, secret := range []string{"", "wrong"} {
		if _, err := p.start(ctx, p.private, secret, true, p.Nodes[:2]...); err != nil {
			return err
		}
	}
	return nil
}

// ip runs the ip command on all nodes.
func (p *peerImages) ip(ctx context.Context, args ...string) error {
	for _, node := range p.Nodes {
		if _, err := p.On(ctx, node, nil, append([]string{"ip"}, args...)...); err != nil {
			return err
		}
	}
	return nil
}

func (p *peerImages) registryDown(ctx context.Context) (string, error) {
	if err := p.ip(ctx, "route", "add", "unreachable", p.registry.Address); err != nil {
		return "", err
	}
	if err := p.wantRefused(ctx); err != nil {
		return "", err
	}
	// With a wrong MAC address packets vanish, so connections time out.
	if err := errors.Join(
		p.ip(ctx, "neighbour", "replace", p.registry.Address, "lladdr", "02:00:00:00:00:fe", "dev", "eth0"),
		p.ip(ctx, "route", "del", "unreachable", p.registry.Address),
	); err != nil {
		return "", err
	}
	took, err := p.start(ctx, p.private, "right", false, p.Nodes...)
	if err != nil {
		return "", err
	}
	if err := p.ip(ctx, "neighbour", "del", p.registry.Address, "dev", "eth0"); err != nil {
		return "", err
	}
	return "pods with the password run on all nodes after " + harness.Seconds(took) + ", others do not", p.wantDownloads("private", 1)
}

func (p *peerImages) turnedOff(ctx context.Context) (string, error) {
	off := p.Nodes[2]
	if _, err := p.On(ctx, off, nil, "sh", "-c", `echo "peer-images: false" >/etc/moot/config.yaml`); err != nil {
		return "", err
	}
	if err := p.Stop(ctx, off); err != nil {
		return "", err
	}
	if err := p.Start(ctx, off); err != nil {
		return "", err
	}
	image, err := p.push(ctx, "alone:1")
	if err != nil {
		return "", err
	}
	for _, node := range []string{off, p.Nodes[0], p.Nodes[1]} {
		if _, err := p.start(ctx, image, "right", false, node); err != nil {
			return "", err
		}
	}
	return "it uses the registry and serves nothing; the others share a download", p.wantDownloads("alone", 2)
}
