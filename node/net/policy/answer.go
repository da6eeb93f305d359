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

// question is a new pod that waits for its policies.
type question struct {
	pod    host.NewPod
	answer chan<- string
	until  time.Time // nobody waits any more
}

const (
	longestQuestion = 64 << 10
	patience        = 25 * time.Second // less than who asks has
)

// listen opens the socket for root alone.
func listen(path string) (net.Listener, error) {
	if err := os.Remove(path); err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil, fmt.Errorf("remove the last socket for new pods: %w", err)
	}
	listener, err := net.Listen("unix", path) //nolint:noctx // it does not block
	if err != nil {
		return nil, fmt.Errorf("listen for new pods: %w", err)
	}
	if err := os.Chmod(path, 0o600); err != nil {
		return nil, errors.Join(fmt.Errorf("listen for new pods: %w", err), listener.Close())
	}
	return listener, nil
}

// answer hands questions to the loop until ctx ends, and its answers back.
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
		if err != nil { // such as no descriptor left: the daemon goes on, and who asks tries again
			a.cfg.Log.Warn("cannot hear which pods wait for their policies, trying again", "err", err)
			select {
			case <-time.After(retry):
			case <-ctx.Done():
			}
			continue
		}
		open.Go(func() {
			defer func() { _ = conn.Close() }()
			if err := a.ask(ctx, conn); err != nil && ctx.Err() == nil {
				a.cfg.Log.Warn("a new pod's policies were asked for in vain", "err", err)
			}
		})
	}
}

func (a *Agent) ask(ctx context.Context, conn net.Conn) error {
	until := time.Now().Add(patience)
	if err := conn.SetDeadline(until.Add(time.Second)); err != nil {
		return err
	}
	var pod host.NewPod
	if err := json.NewDecoder(io.LimitReader(conn, longestQuestion)).Decode(&pod); err != nil {
		return fmt.Errorf("read the question: %w", err)
	}
	ctx, cancel := context.WithDeadline(ctx, until)
	defer cancel()
	answer := make(chan string, 1)
	select {
	case a.asked <- question{pod, answer, until}:
	case <-ctx.Done(): // told below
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

// release lets those pods start whose policies hold.
func (a *Agent) release(hold func(question) bool) {
	a.pending = slices.DeleteFunc(a.pending, func(q question) bool {
		if !hold(q) {
			return time.Now().After(q.until)
		}
		q.answer <- host.PoliciesEnforced // has room
		return true
	})
}
