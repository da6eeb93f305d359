package node

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"

	"golang.org/x/sync/errgroup"

	"github.com/mootkube/moot/node/address"
)

// addressComponent watches the node's addresses. If one changes, it saves the new address and
// restarts the daemon.
func (n *Node) addressComponent() component {
	return component{name: "address", stopWithin: quickStop, run: func(ctx context.Context, ready func()) error {
		group, watching := errgroup.WithContext(ctx)
		ips := n.cfg.NodeIPs()
		var missing atomic.Int32
		missing.Store(int32(len(ips)))
		for _, ip := range ips {
			watcher := address.Watcher{IP: ip, Log: n.log}
			if n.cfg.Detected(ip) {
				watcher.Eligible = n.cfg.MayBeNodeIP
			}
			group.Go(func() error {
				return watcher.Run(watching, func() {
					if missing.Add(-1) == 0 {
						ready()
					}
				})
			})
		}
		err := group.Wait()
		changed, ok := errors.AsType[*address.ChangedError](err)
		if !ok {
			return err
		}
		ips[slices.Index(ips, changed.From)] = changed.To
		if err := n.cfg.SaveNodeIPs(ips); err != nil {
			return err
		}
		return fmt.Errorf("%w: %w", ErrStartAgain, err)
	}}
}
