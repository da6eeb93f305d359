package balance

import (
	"context"
	"time"
)

const (
	expireEvery = 30 * time.Second // interval at which finished external connections are deleted
	// Local clients use other nodes' DNS and API when heartbeatLasts has passed since the last
	// heartbeat.
	heartbeatEvery = 200 * time.Millisecond
	heartbeatLasts = 500 * time.Millisecond
)

// expireConnections periodically deletes finished external connections from the kernel.
func (p *Proxier) expireConnections(ctx context.Context) error {
	tick := time.NewTicker(expireEvery)
	defer tick.Stop()
	failed := false
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
		}
		_, err := p.kernel.Expire()
		if err != nil && !failed {
			p.cfg.Log.Warn("cannot delete finished external connections; they may evict idle ones", "err", err)
		}
		failed = err != nil
	}
}

// sendHeartbeats keeps the clients of node-local Services on this node. It starts after the first
// sync, which says what this daemon serves.
func (p *Proxier) sendHeartbeats(ctx context.Context) error {
	select {
	case <-p.started:
	case <-ctx.Done():
		return nil
	}
	tick := time.NewTicker(heartbeatEvery)
	defer tick.Stop()
	for failed := false; ; {
		err := p.kernel.Heartbeat(heartbeatLasts)
		if err != nil && !failed {
			p.cfg.Log.Warn("cannot send heartbeats to the kernel; pods use the DNS and API of other nodes", "err", err)
		}
		failed = err != nil
		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
		}
	}
}
