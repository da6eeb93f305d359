package peerimage

import (
	"context"
	"errors"
	"io"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/opencontainers/go-digest"
)

// A download lock makes nodes that need the same image at the same time wait for one
// of them. It only saves traffic: if two nodes hold it, both download the image.
//
// The member with the lowest hash of its name and the image is the coordinator. A lock
// lasts as long as its stream. The holder sends heartbeats to the coordinator, and the
// coordinator sends them to the nodes that wait.
const (
	heartbeatInterval = time.Second
	heartbeatTimeout  = 5 * time.Second
	// maxLockWait is how long a node waits for the downloads of others.
	maxLockWait = 2 * time.Minute
	// maxLockAttempts is how many downloads or coordinators may fail before it stops waiting.
	maxLockAttempts = 3
)

type lockState string

const (
	lockGranted  lockState = "granted"
	lockBusy     lockState = "busy"     // repeated as the heartbeat
	lockReleased lockState = "released" // look for the image again
)

// Locate returns the offers for an image that the registry has resolved to a digest. If
// another member is downloading the image, it waits for that member, for at most two
// minutes. Without offers the caller downloads the image, and others wait until it
// calls done. It must call done in any case.
func (e *Exchange) Locate(ctx context.Context, q Query) (offers []Offer, done func()) {
	key := q.Name + " " + q.Platform.Architecture
	deadline := time.Now().Add(maxLockWait)
	offers, members := e.find(ctx, q, e.members())
	for range maxLockAttempts {
		if len(offers) > 0 || len(members) < 2 || !time.Now().Before(deadline) {
			break
		}
		unlock, err := e.lock(ctx, coordinator(members, key), key, deadline)
		if err != nil {
			e.cfg.Log.Debug("no download lock for an image", "image", q.Name, "err", err)
		}
		// Also with the lock: its last holder may have finished just before.
		offers, members = e.find(ctx, q, members)
		if unlock != nil && len(offers) == 0 {
			return nil, unlock
		}
		if unlock != nil {
			unlock()
		}
	}
	return offers, func() {}
}

func coordinator(members []string, key string) string {
	rank := func(member string) string { return digest.FromString(member + " " + key).Encoded() }
	return slices.MinFunc(members, func(a, b string) int { return strings.Compare(rank(a), rank(b)) })
}

// lock takes the lock, or waits until its holder has released it and returns nil.
func (e *Exchange) lock(ctx context.Context, member, key string, deadline time.Time) (unlock func(), err error) {
	s, r, err := e.call(ctx, member, request{Lock: key})
	if err != nil {
		return nil, err
	}
	if r.Lock != lockGranted {
		defer s.close()
		for err == nil && r.Lock == lockBusy {
			r = reply{}
			err = s.receive(&r, min(heartbeatTimeout, time.Until(deadline)))
		}
		return nil, err
	}
	released := make(chan struct{})
	var group sync.WaitGroup
	group.Go(func() { _ = heartbeats(s, request{}, released) }) // a lost lock costs only a second download
	return func() {
		close(released)
		s.close()
		group.Wait()
	}, nil
}

// heartbeats sends message at once and then every second, until stop is closed.
func heartbeats(s *stream, message any, stop <-chan struct{}) error {
	tick := time.NewTicker(heartbeatInterval)
	defer tick.Stop()
	for {
		if err := s.send(message); err != nil {
			return err
		}
		select {
		case <-tick.C:
		case <-stop:
			return nil
		}
	}
}

// locks are the locks that this node coordinates. Each needs a stream, which bounds their number.
type locks struct {
	mu   sync.Mutex
	held map[string]chan struct{} // closed on release
}

func (l *locks) serve(s *stream, key string) error {
	released, granted := l.acquire(key)
	if !granted {
		if err := heartbeats(s, reply{Lock: lockBusy}, released); err != nil {
			return err
		}
		return s.send(reply{Lock: lockReleased})
	}
	defer l.release(key)
	err := s.send(reply{Lock: lockGranted})
	for err == nil {
		err = s.receive(&request{}, heartbeatTimeout)
	}
	if errors.Is(err, io.EOF) {
		return nil
	}
	return err
}

func (l *locks) acquire(key string) (released <-chan struct{}, granted bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if other, ok := l.held[key]; ok {
		return other, false
	}
	if l.held == nil {
		l.held = map[string]chan struct{}{}
	}
	l.held[key] = make(chan struct{})
	return nil, true
}

func (l *locks) release(key string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	close(l.held[key])
	delete(l.held, key)
}
