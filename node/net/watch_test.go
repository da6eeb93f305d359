package net

import (
	"context"
	"log/slog"
	"net/netip"
	"testing"
	"time"
)

// TestWatchRoutes checks that the agent notices when the gateway address is removed.
func TestWatchRoutes(t *testing.T) {
	if !isolated(t) {
		return
	}
	cluster, gateway := []netip.Prefix{cidr("10.42.0.0/16")}, []netip.Addr{addr("10.42.0.1")}
	ctx, cancel := context.WithCancel(t.Context())
	pokes, ended := make(chan struct{}, 1), make(chan error, 1)
	agent := &Agent{cfg: Config{Log: slog.New(slog.DiscardHandler)}}
	go func() {
		ended <- agent.watchRoutes(ctx, func() {
			select {
			case pokes <- struct{}{}:
			default:
			}
		})
	}()
	deadline := time.After(10 * time.Second)
	for heard := false; !heard; {
		for _, want := range [][]netip.Addr{gateway, nil} { // added, then removed
			if err := setGateway(cluster, want); err != nil {
				t.Fatal(err)
			}
		}
		select {
		case <-pokes:
			heard = true
		case <-time.After(50 * time.Millisecond): // the watcher may not have subscribed yet
		case <-deadline:
			t.Fatal("no notification")
		}
	}
	cancel()
	if err := <-ended; err != nil {
		t.Fatal(err)
	}
}
