package security

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/mootkube/moot/testbed/harness"
)

// RotateAll replaces every key. Pods must keep reaching each other and the API, and afterwards no
// old credential from a member's disk may be accepted. With faults, nodes are killed and
// partitioned meanwhile, and requests may fail until the rotation has ended.
func RotateAll(ctx context.Context, b *harness.Bed, faults bool) error {
	via := b.Nodes[0]
	s, err := b.NewSpace(ctx, "rotate-all", via)
	if err != nil {
		return err
	}
	pods, err := prepareRotation(ctx, s, via)
	if err != nil {
		return err
	}
	old, err := copyKeys(ctx, s, via)
	if err != nil {
		return err
	}
	if err := tryKeys(ctx, b, old, b.Nodes, true); err != nil {
		return fmt.Errorf("before the rotation: %w", err)
	}
	began := time.Now()
	if faults {
		err = rotateUnderFaults(ctx, b)
	} else {
		err = rotateUnderLoad(ctx, b, pods)
	}
	b.ForgetClients() // they have the old kubeconfigs
	if err != nil {
		return err
	}
	b.Printf("all keys of %d members replaced in %s", len(b.Nodes), harness.Seconds(time.Since(began)))
	if err := b.WaitConverged(ctx); err != nil {
		return err
	}
	if err := checkReplaced(ctx, s, via, old); err != nil {
		return err
	}
	b.Printf("old certificates and tokens are refused at the API, the kubelet and the members' port of all nodes; new ones work")
	if err := checkPodsWork(ctx, s, via); err != nil {
		return err
	}
	return s.End(ctx, via)
}

// prepareRotation starts pods and creates a Secret with a token.
func prepareRotation(ctx context.Context, s *harness.Space, via string) ([]corev1.Pod, error) {
	if err := s.Deploy(ctx, via, "web", int32(len(s.Nodes))); err != nil {
		return nil, err
	}
	if err := s.Settle(ctx, via, "web", s.Nodes); err != nil {
		return nil, err
	}
	c, err := s.Client(via)
	if err != nil {
		return nil, err
	}
	_, err = c.CoreV1().Secrets(s.Name).Create(ctx, &corev1.Secret{
		ObjectMeta: metav1.ObjectMeta{Name: "stored", Annotations: map[string]string{corev1.ServiceAccountNameKey: "default"}},
		Type:       corev1.SecretTypeServiceAccountToken,
	}, metav1.CreateOptions{})
	if err != nil {
		return nil, err
	}
	return s.Pods(ctx, via, "web")
}

// copyKeys returns the credentials on a node's disk, and tokens of both kinds.
func copyKeys(ctx context.Context, s *harness.Space, node string) (nodeKeys, error) {
	keys, err := keysOf(s.Bed, node)
	if err != nil {
		return keys, err
	}
	err = s.Eventually(ctx, "the Secret has a token", func(ctx context.Context) (err error) {
		keys.tokens["a stored token"], err = s.Kubectl(ctx, node, "-n", s.Name, "get", "secret/stored", "-o=go-template={{base64decode .data.token}}")
		return err
	})
	if err != nil {
		return keys, err
	}
	keys.tokens["a requested token"], err = s.Kubectl(ctx, node, "-n", s.Name, "create", "token", "default")
	return keys, err
}

func rotateUnderLoad(ctx context.Context, b *harness.Bed, pods []corev1.Pod) error {
	if err := askThroughPods(ctx, b, pods); err != nil { // they read the CA now
		return err
	}
	var load sync.WaitGroup
	var failed []error
	var took []time.Duration
	rotating, done := context.WithCancel(ctx)
	load.Go(func() {
		tick := time.NewTicker(200 * time.Millisecond)
		defer tick.Stop()
		for ; rotating.Err() == nil; <-tick.C {
			began := time.Now()
			if err := askThroughPods(ctx, b, pods); err != nil {
				failed = append(failed, fmt.Errorf("%s: %w", began.Format(time.TimeOnly), err))
			}
			took = append(took, time.Since(began))
		}
	})
	out, err := b.On(ctx, b.Nodes[0], nil, "moot", "keys", "rotate", "--all", "--grace=10s")
	done()
	load.Wait()
	if err != nil {
		return err
	}
	if !strings.Contains(out, "/stored gets a new token") {
		return fmt.Errorf("the Secret with a token is not listed:\n%s", out)
	}
	b.Printf("%d pods were asked from another node and asked the API, %d times each: %d rounds failed, the slowest took %s",
		len(pods), len(took), len(failed), harness.Millis(harness.Quantile(took, 1)))
	return errors.Join(append(failed[:min(len(failed), 10)], askThroughPods(ctx, b, pods))...)
}

// rotateUnderFaults injects a fault in each stage.
func rotateUnderFaults(ctx context.Context, b *harness.Bed) error {
	first, last := b.Nodes[0], b.Nodes[len(b.Nodes)-1]
	await := func(text string) error {
		return b.Eventually(ctx, text, func(ctx context.Context) error {
			out, err := b.On(ctx, first, nil, "moot", "keys", "status")
			if err == nil && !strings.Contains(out, text) {
				err = errors.New(out)
			}
			return err
		})
	}
	for _, step := range []func() error{
		func() error {
			_, err := b.On(ctx, first, nil, "moot", "keys", "rotate", "--all", "--grace=10s", "--wait=false")
			return err
		},
		func() error { return b.Cut(ctx, b.Others(last), []string{last}) },
		func() error { return await("accept the new keys, waiting for " + last) },
		func() error { return b.Heal(ctx) },
		func() error { return await("stage 2 of 3") },
		func() error { return b.Crash(ctx, last) },
		func() error { return await("change to the new keys, waiting for " + last) },
		func() error { return b.Start(ctx, last) },
		func() error { return await("stage 3 of 3") },
		func() error { return b.Kill(ctx, first) },
		func() error { return b.Start(ctx, first) },
		func() error { return await("all members use the new keys alone") },
	} {
		if err := step(); err != nil {
			return err
		}
	}
	return nil
}

// askThroughPods makes each pod call the API, triggered by a request from another node.
func askThroughPods(ctx context.Context, b *harness.Bed, pods []corev1.Pod) error {
	for _, p := range pods {
		from := append(b.Others(p.Spec.NodeName), p.Spec.NodeName)[0]
		client := http.Client{Timeout: time.Minute, Transport: &http.Transport{
			DisableKeepAlives: true,
			DialContext: func(ctx context.Context, network, addr string) (net.Conn, error) {
				return b.Dial(ctx, from, network, addr)
			},
		}}
		req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+harness.HostPort(p.Status.PodIP, 8080)+"/cluster", nil)
		if err != nil {
			return err
		}
		resp, err := client.Do(req)
		if err != nil {
			return err
		}
		body, err := io.ReadAll(resp.Body)
		if err = errors.Join(err, resp.Body.Close()); err != nil {
			return err
		}
		if resp.StatusCode != http.StatusOK {
			return fmt.Errorf("pod on %s: %s: %s", p.Spec.NodeName, resp.Status, body)
		}
	}
	return nil
}

func checkReplaced(ctx context.Context, s *harness.Space, via string, old nodeKeys) error {
	current, err := copyKeys(ctx, s, via)
	if err != nil {
		return err
	}
	errs := []error{tryKeys(ctx, s.Bed, old, s.Nodes, false), tryKeys(ctx, s.Bed, current, s.Nodes, true)}
	for name, content := range old.files {
		if strings.HasSuffix(name, ".key") && strings.Contains(current.files[name], content) {
			errs = append(errs, fmt.Errorf("%s was not replaced", name))
		}
	}
	return errors.Join(append(errs, s.Eventually(ctx, "no ConfigMap has an old CA", func(ctx context.Context) error {
		all, err := s.Kubectl(ctx, via, "get", "configmaps", "-A", "-o=go-template={{range .items}}{{range .data}}{{.}}{{end}}{{end}}.")
		for _, name := range []string{"ca.crt", "front-proxy-ca.crt"} {
			if err == nil && (strings.Contains(all, old.files[name]) || !strings.Contains(all, current.files[name])) {
				err = fmt.Errorf("the old %s is published, or the new one is not", name)
			}
		}
		return err
	}))...)
}

// checkPodsWork exercises the controllers and the connections between API servers and kubelets in
// both directions.
func checkPodsWork(ctx context.Context, s *harness.Space, via string) error {
	if err := s.Scale(ctx, via, "web", len(s.Nodes)+1); err != nil {
		return err
	}
	if err := s.Settle(ctx, via, "web", s.Nodes); err != nil {
		return err
	}
	pods, err := s.Pods(ctx, via, "web")
	if err != nil {
		return err
	}
	for _, p := range pods {
		if _, err := s.Kubectl(ctx, via, "-n", s.Name, "logs", p.Name); err != nil {
			return err
		}
	}
	return askThroughPods(ctx, s.Bed, pods)
}
