package security

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/mootkube/moot/testbed/harness"
)

// Rotate replaces the members' keys while a client writes. No write may fail, the replicas must be
// equal, an older token must be refused, and a daemon that is killed afterwards must be able to
// return.
func Rotate(ctx context.Context, b *harness.Bed) error {
	via, by := b.Nodes[0], b.Nodes[len(b.Nodes)-1]
	leader, err := b.OneLeader(ctx, b.Nodes)
	if err != nil {
		return err
	}
	if _, err := b.On(ctx, via, nil, "moot", "token", "create", "--description", "before"); err != nil {
		return err
	}
	s, err := b.NewSpace(ctx, "rotate", via)
	if err != nil {
		return err
	}
	var writes int
	var slowest, took time.Duration
	g, gctx := errgroup.WithContext(ctx)
	rotated, done := context.WithCancel(gctx)
	defer done()
	g.Go(func() error {
		for ; rotated.Err() == nil; writes++ {
			began := time.Now()
			if err := s.Config(gctx, via, fmt.Sprintf("w%04d", writes), map[string]string{"n": fmt.Sprint(writes)}); err != nil {
				return err
			}
			slowest = max(slowest, time.Since(began))
		}
		return nil
	})
	g.Go(func() error {
		defer done()
		began := time.Now()
		_, err := b.On(gctx, by, nil, "moot", "keys", "rotate")
		took = time.Since(began)
		return err
	})
	if err := g.Wait(); err != nil {
		return err
	}
	b.Printf("keys of %d members replaced in %s; %d writes meanwhile, the slowest %s, none failed", len(b.Nodes), harness.Seconds(took), writes, harness.Millis(slowest))
	if err := b.WaitConverged(ctx); err != nil {
		return err
	}
	now, err := b.OneLeader(ctx, b.Nodes)
	if err != nil {
		return err
	}
	if now != leader {
		b.Printf("the leader was %s and is %s: it was declared dead, which can happen on a busy machine", leader, now)
	}
	tokens, err := b.On(ctx, by, nil, "moot", "token", "list")
	if err != nil {
		return err
	}
	if !strings.Contains(tokens, "keys were rotated") {
		return fmt.Errorf("a token from before the rotation is listed as valid:\n%s", tokens)
	}
	if err := b.Kill(ctx, by); err != nil {
		return err
	}
	if err := b.Start(ctx, by); err != nil {
		return err
	}
	if err := b.WaitConverged(ctx); err != nil {
		return err
	}
	data, err := s.Data(ctx, by, fmt.Sprintf("w%04d", writes-1))
	if err != nil || data["n"] != fmt.Sprint(writes-1) {
		return fmt.Errorf("the last write, read on %s, is %v, %w", by, data, err)
	}
	return s.End(ctx, via)
}

// Restore takes a backup on one node, changes and deletes its objects, and restores it into the
// running cluster through another node. With fresh, it also creates a new cluster from the backup:
// a node leaves, starts from the backup, and then rejoins the old cluster.
func Restore(ctx context.Context, b *harness.Bed, fresh bool) error {
	const file = "/tmp/cluster.backup"
	via, by := b.Nodes[0], b.Nodes[len(b.Nodes)-1]
	s, err := b.NewSpace(ctx, "restore", via)
	if err != nil {
		return err
	}
	for _, name := range []string{"kept", "changed", "deleted"} {
		if err := s.Config(ctx, via, name, map[string]string{"is": "then"}); err != nil {
			return err
		}
	}
	if err := s.Deploy(ctx, via, "web", 2); err != nil {
		return err
	}
	if err := s.Settle(ctx, via, "web", b.Nodes); err != nil {
		return err
	}
	if err := os.RemoveAll(b.File(by, file)); err != nil { // of an earlier round
		return err
	}
	if _, err := b.SameDigest(ctx, b.Nodes); err != nil {
		return err
	}
	began := time.Now()
	out, err := b.On(ctx, by, nil, "moot", "backup", file)
	if err != nil {
		return err
	}
	b.Printf("backup on %s in %s: %s", by, harness.Seconds(time.Since(began)), out)

	if err := s.Patch(ctx, via, "changed", map[string]string{"is": "now"}); err != nil {
		return err
	}
	if _, err := b.Kubectl(ctx, via, "delete", "-n", s.Name, "configmap/deleted", "deployment/web"); err != nil {
		return err
	}
	if err := s.Config(ctx, via, "new", map[string]string{"is": "now"}); err != nil {
		return err
	}
	if _, err := b.SameDigest(ctx, b.Nodes); err != nil {
		return err
	}
	if out, err = b.On(ctx, by, nil, "moot", "restore", "--into-living", file); err != nil {
		return err
	}
	b.Printf("restored into the running cluster: %s", out)
	if _, err := b.SameDigest(ctx, b.Nodes); err != nil {
		return err
	}
	if err := s.WantValues(ctx, via, map[string]string{"kept": "then", "changed": "then", "deleted": "then", "new": "now"}); err != nil {
		return err
	}
	if err := s.Settle(ctx, via, "web", b.Nodes); err != nil {
		return err
	}
	if fresh {
		if err := restoreFresh(ctx, s, by, file); err != nil {
			return err
		}
	}
	return s.End(ctx, via)
}

func restoreFresh(ctx context.Context, s *harness.Space, node, file string) error {
	if err := s.BeginFrom(ctx, node, file); err != nil {
		return err
	}
	if err := s.WantValues(ctx, node, map[string]string{"kept": "then", "changed": "then", "deleted": "then", "new": ""}); err != nil {
		return err
	}
	if err := s.Settle(ctx, node, "web", []string{node}); err != nil {
		return err
	}
	rest := s.Others(node)
	if err := s.WaitOneCluster(ctx, rest); err != nil {
		return fmt.Errorf("the old cluster: %w", err)
	}
	if data, err := s.Data(ctx, rest[0], "new"); err != nil || data["is"] != "now" {
		return errors.Join(fmt.Errorf("the clusters mix: new is %v", data), err)
	}
	if err := s.Rejoin(ctx, node); err != nil {
		return err
	}
	return s.WaitConverged(ctx)
}
