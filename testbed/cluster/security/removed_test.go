package security

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/mootkube/moot/testbed"
	"github.com/mootkube/moot/testbed/harness"
)

// mustStop is the exit status of a daemon that must not be restarted.
const mustStop = "exit status 78"

// PodSecurity checks that new namespaces enforce baseline Pod Security, on nodes configured for it.
func PodSecurity(ctx context.Context, b *harness.Bed) error {
	via := b.Nodes[0]
	if _, err := b.Kubectl(ctx, via, "create", "namespace", "guarded"); err != nil {
		return err
	}
	_, err := b.Kubectl(ctx, via, "-n", "guarded", "run", "intruder", "--image="+testbed.DemoImage, `--overrides={"spec":{"hostNetwork":true}}`)
	if err == nil || !strings.Contains(err.Error(), "baseline") {
		return fmt.Errorf("a pod on the host's network gets: %w", err)
	}
	return nil
}

// Removed removes a running member. No port of the other nodes may accept any credential on its
// disk, and its open watches must end. Its daemon must stay stopped until the machine rejoins
// without its old data.
func Removed(ctx context.Context, b *harness.Bed) error {
	via, gone := b.Nodes[0], b.Nodes[len(b.Nodes)-1]
	others := b.Others(gone)
	keys, err := keysOf(b, gone)
	if err != nil {
		return err
	}
	if err := tryKeys(ctx, b, keys, others, true); err != nil {
		return fmt.Errorf("a member is rejected: %w", err)
	}
	if _, err := b.On(ctx, via, nil, "moot", "remove", gone); err == nil {
		return errors.New("a running member was removed without --force")
	}
	watched, err := openStreams(ctx, b, gone, via)
	if err != nil {
		return err
	}
	began := time.Now()
	if _, err := b.On(ctx, via, nil, "moot", "remove", "--force", gone); err != nil {
		return err
	}
	var stopped time.Duration
	err = b.Every(ctx, 50*time.Millisecond, gone+" stops", func(ctx context.Context) error {
		stopped = time.Since(began)
		return hasStopped(ctx, b, gone)
	})
	if err != nil {
		return err
	}
	select {
	case at := <-watched:
		b.Printf("the daemon of %s ended %s after it was removed, and its watch and exec elsewhere %s after", gone, harness.Seconds(stopped), harness.Seconds(at.Sub(began)))
	case <-time.After(10 * time.Second):
		return errors.New("its watch or its exec on another node continues")
	}
	if err := tryKeys(ctx, b, keys, others, false); err != nil {
		return err
	}
	b.Printf("its certificates and its kubeconfig are refused at the API, the kubelet and the members' port of %s", strings.Join(others, ", "))
	if err := b.StartOnly(ctx, gone); err != nil {
		return err
	}
	if err := b.Eventually(ctx, gone+" stops again", func(ctx context.Context) error { return hasStopped(ctx, b, gone) }); err != nil {
		return err
	}
	if err := b.WaitOneCluster(ctx, others); err != nil {
		return err
	}
	if err := b.Wipe(ctx, gone); err != nil {
		return err
	}
	if err := b.Start(ctx, gone); err != nil {
		return err
	}
	b.Printf("with an empty disk and a token it is a member again")
	return b.WaitConverged(ctx)
}

// openStreams starts a watch and an exec from one node through another node's API. The channel
// receives the time when both have ended.
func openStreams(ctx context.Context, b *harness.Bed, from, via string) (<-chan time.Time, error) {
	err := b.Eventually(ctx, "a pod is created", func(ctx context.Context) error {
		_, err := b.Kubectl(ctx, via, "run", "visited", "--image="+testbed.DemoImage, `--overrides={"spec":{"nodeName":"`+via+`"}}`)
		return err
	})
	if err != nil {
		return nil, err
	}
	if _, err := b.Kubectl(ctx, via, "wait", "--for=condition=Ready", "--timeout=3m", "pod/visited"); err != nil {
		return nil, err
	}
	ended, server := make(chan time.Time, 1), "--server=https://"+api(b, via)
	go func() {
		var streams sync.WaitGroup
		streams.Go(func() { _, _ = b.Kubectl(ctx, from, server, "get", "configmaps", "-A", "--watch") })
		streams.Go(func() { // with the older protocol, which the API server only proxies
			_, _ = b.On(ctx, from, []string{"KUBECTL_REMOTE_COMMAND_WEBSOCKETS=false"}, "kubectl", server, "exec", "visited", "--", "/web", "serve", "--addr=:9090")
		})
		streams.Wait()
		ended <- time.Now()
	}()
	return ended, b.Eventually(ctx, "the exec runs", func(ctx context.Context) error {
		_, err := b.Kubectl(ctx, via, "exec", "visited", "--", "/web", "get", "http://127.0.0.1:9090/")
		return err
	})
}

func hasStopped(ctx context.Context, b *harness.Bed, node string) error {
	st, err := b.Status(ctx)
	if err != nil {
		return err
	}
	i := slices.IndexFunc(st.Nodes, func(n testbed.NodeStatus) bool { return n.Name == node })
	if n := st.Nodes[i]; n.PID != 0 || !strings.Contains(n.Exit, mustStop) {
		return fmt.Errorf("process %d, %q", n.PID, n.Exit)
	}
	return nil
}

func api(b *harness.Bed, node string) string {
	addr, err := b.Addr(node)
	if err != nil {
		return err.Error()
	}
	return net.JoinHostPort(addr.String(), "6443")
}
