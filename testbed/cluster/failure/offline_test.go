package failure

import (
	"context"
	"fmt"
	"time"

	"github.com/mootkube/moot/testbed/harness"
)

// Offline crashes all nodes and boots one without a network. Its pods must run and kubectl must
// work there. Then it is plugged in again and the others start. With bare, the node has no address
// either.
func Offline(ctx context.Context, b *harness.Bed, alone string, bare bool) error {
	s, err := b.NewSpace(ctx, "offline", alone)
	if err != nil {
		return err
	}
	log := harness.NewLedger()
	if err := writeOnce(ctx, s, log, b.Others(alone)[0], "before"); err != nil {
		return err
	}
	if err := b.NodesOpen(ctx, alone); err != nil { // each node must get a pod
		return err
	}
	if err := s.Deploy(ctx, alone, "web", int32(len(b.Nodes))); err != nil {
		return err
	}
	if err := s.Settle(ctx, alone, "web", b.Nodes); err != nil {
		return err
	}
	if _, err := b.SameDigest(ctx, b.Nodes); err != nil {
		return err
	}
	pods, err := s.Pods(ctx, alone, "web")
	if err != nil {
		return err
	}
	own := 0
	for _, p := range pods {
		if p.Spec.NodeName == alone {
			own++
		}
	}
	if own == 0 {
		return fmt.Errorf("no pod runs on %s: %s", alone, harness.Describe(pods))
	}
	if err := b.Crash(ctx, b.Others(alone)...); err != nil {
		return err
	}
	if err := b.Crash(ctx, alone); err != nil {
		return err
	}
	if err := b.Unplug(ctx, alone, bare); err != nil {
		return err
	}
	if err := bootAlone(ctx, s, alone, own, bare); err != nil {
		return err
	}
	log.Field("offline", "word", "kept")
	began := time.Now()
	if err := b.Plug(ctx, alone); err != nil {
		return err
	}
	if err := b.Start(ctx, b.Others(alone)...); err != nil {
		return err
	}
	if err := b.WaitConverged(ctx); err != nil {
		return err
	}
	b.Printf("plugged in and the others started: one cluster, equal digests after %s", harness.Seconds(time.Since(began)))
	if err := log.Check(ctx, s, b.Nodes); err != nil {
		return err
	}
	for _, node := range b.Nodes {
		if err := s.Settle(ctx, node, "web", b.Nodes); err != nil {
			return err
		}
	}
	return s.End(ctx, alone)
}

// bootAlone starts the unplugged node and checks it from inside, because it is unreachable.
func bootAlone(ctx context.Context, s *harness.Space, node string, own int, bare bool) error {
	began := time.Now()
	if err := s.Start(ctx, node); err != nil {
		return err
	}
	ready := time.Since(began)
	how := "an address but no link and no route"
	if bare {
		how = "no address, no link and no route"
	}
	s.Printf("%s booted alone with %s: Ready after %s", node, how, harness.Seconds(ready))
	err := s.Eventually(ctx, fmt.Sprintf("%d earlier pods ready on %s", own, node), func(ctx context.Context) error {
		out, err := s.Kubectl(ctx, node, "-n", s.Name, "get", "pods", "--field-selector=spec.nodeName="+node, "-l", "app=web", "-o",
			`jsonpath={range .items[*]}{.metadata.deletionTimestamp}{.status.containerStatuses[0].ready}{.status.containerStatuses[0].restartCount}{" "}{end}`)
		if err != nil {
			return err
		}
		well := 0
		for range own {
			if rest, ok := harness.RemoveWord(out, "true1"); ok {
				out, well = rest, well+1
			}
		}
		if well != own {
			return fmt.Errorf("%d of %d, the rest: %s", well, own, out)
		}
		return nil
	})
	if err != nil {
		return err
	}
	s.Printf("its %d earlier pods ran again after %s", own, harness.Seconds(time.Since(began)))
	if _, err := s.Kubectl(ctx, node, "-n", s.Name, "create", "configmap", "offline", "--from-literal=word=kept"); err != nil {
		return err
	}
	out, err := s.Kubectl(ctx, node, "-n", s.Name, "get", "configmap", "before", "offline", "-o", "name")
	if err != nil {
		return err
	}
	s.Printf("kubectl answered there: %q", out)
	return nil
}
