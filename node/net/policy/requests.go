package policy

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/mootkube/moot/node/net/host"
)

// request is a new pod that waits for its policies.
type request struct {
	pod    host.NewPod
	answer chan<- string
	until  time.Time // when the plugin stops waiting
}

const (
	maxRequestBytes = 64 << 10
	requestTimeout  = 25 * time.Second // shorter than the plugin's timeout
)

// listen opens the socket, for root only.
func listen(path string) (net.Listener, error) {
	if err := os.Remove(path); err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil, fmt.Errorf("remove the old socket for new pods: %w", err)
	}
	listener, err := net.Listen("unix", path)
	if err != nil {
		return nil, fmt.Errorf("listen for new pods: %w", err)
	}
	if err := os.Chmod(path, 0o600); err != nil {
		return nil, errors.Join(fmt.Errorf("listen for new pods: %w", err), listener.Close())
	}
	return listener, nil
}

// answer passes requests to the loop and returns its answers, until ctx ends.
func (a *Agent) answer(ctx context.Context, listener net.Listener) error {
	stop := context.AfterFunc(ctx, func() { _ = listener.Close() })
	defer stop()
	var open sync.WaitGroup
	defer open.Wait()
	for {
		conn, err := listener.Accept()
		if ctx.Err() != nil {
			return nil
		}
		if err != nil { // out of descriptors, for example; the daemon goes on and the runtime retries
			a.cfg.Log.Warn("cannot accept policy requests for new pods, retrying", "err", err)
			select {
			case <-time.After(retry):
			case <-ctx.Done():
			}
			continue
		}
		open.Go(func() {
			defer func() { _ = conn.Close() }()
			if err := a.ask(ctx, conn); err != nil && ctx.Err() == nil {
				a.cfg.Log.Warn("policy request for a new pod failed", "err", err)
			}
		})
	}
}

func (a *Agent) ask(ctx context.Context, conn net.Conn) error {
	until := time.Now().Add(requestTimeout)
	if err := conn.SetDeadline(until.Add(time.Second)); err != nil {
		return err
	}
	var pod host.NewPod
	if err := json.NewDecoder(io.LimitReader(conn, maxRequestBytes)).Decode(&pod); err != nil {
		return fmt.Errorf("read the request: %w", err)
	}
	ctx, cancel := context.WithDeadline(ctx, until)
	defer cancel()
	answer := make(chan string, 1)
	select {
	case a.requests <- request{pod, answer, until}:
	case <-ctx.Done(): // reported below
	}
	select {
	case text := <-answer:
		_, err := io.WriteString(conn, text)
		return err
	case <-ctx.Done():
		reason := "the API does not list it"
		if f := a.failure.Load(); f != nil && *f != "" {
			reason = *f
		}
		_, err := io.WriteString(conn, reason)
		return errors.Join(fmt.Errorf("pod %s/%s: %s", pod.Namespace, pod.Name, reason), err)
	}
}

// release lets the pods start whose policies are enforced.
func (a *Agent) release(enforced func(request) bool) {
	a.pending = slices.DeleteFunc(a.pending, func(q request) bool {
		if !enforced(q) {
			return time.Now().After(q.until)
		}
		q.answer <- host.PoliciesEnforced // buffered
		return true
	})
}
