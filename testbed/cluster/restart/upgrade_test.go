package restart

import (
	"context"
	_ "embed" // the manifest
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/mootkube/moot/testbed"
	"github.com/mootkube/moot/testbed/harness"
)

//go:embed upgrade.yaml
var upgradeManifest string

const olderBackup = "/tmp/older.backup"

// upgrade is a cluster whose nodes are upgraded while the clients of [drop] run.
type upgrade struct {
	*drop
	late       string // off until the others are upgraded
	older      []string
	apart      bool // the older version cannot share a history
	log        *harness.Ledger
	power      harness.Power
	unchanged  string // unchanging objects, as stored by the older version
	containers string // that ran under the older version
}

// Upgrade upgrades the nodes one by one from the older version to the version under test, while
// clients write through all nodes and call a Service. No Service request may fail, no container may
// restart, no acknowledged write may be lost, and all nodes must end with one history. One node is
// off throughout, and returns with the older version and a local change. A backup from the older
// version is restored as a new cluster. For rate, see [Drop].
func Upgrade(ctx context.Context, b *harness.Bed, rate int) error {
	all := b.Nodes
	defer func() { b.Nodes = all }()
	ctx, cancel := context.WithCancel(ctx)
	d, err := openDrop(ctx, b, rate)
	if d != nil {
		defer d.running.Wait()
	}
	defer cancel()
	if err != nil {
		return err
	}
	u := &upgrade{drop: d, late: b.Others(d.leader, d.client, d.victim)[0], older: slices.Clone(all), log: harness.NewLedger()}
	if err := u.leaveOneBehind(ctx); err != nil {
		return err
	}
	b.Nodes = b.Others(u.late)
	if err := harness.InTurn(ctx, u.fill, u.upgradeUnderWrites, u.oneHistory, u.nothingMissing); err != nil {
		return err
	}
	b.Nodes = all
	u.log.Field("shared-0", "late", "alone") // must be present once the node has returned
	return harness.InTurn(ctx, u.returnLate, u.eachSeesOthers, u.nothingMissing,
		func(ctx context.Context) error { return u.upgradeNode(ctx, u.late) },
		u.oneHistory, u.Component(all...), u.pinsRunningPod, u.sameContainers, u.nothingMissing, u.restoreOlder)
}

// leaveOneBehind changes an object on an isolated node and powers that node off.
func (u *upgrade) leaveOneBehind(ctx context.Context) error {
	for i := range harness.ChaosShared {
		if err := u.Config(ctx, u.client, fmt.Sprintf("shared-%d", i), nil); err != nil {
			return err
		}
	}
	if _, err := u.SameDigest(ctx, u.Nodes); err != nil {
		return err
	}
	if err := u.Unplug(ctx, u.late, false); err != nil {
		return err
	}
	// Run on the node, because it is unreachable from outside.
	err := u.Eventually(ctx, "a change on "+u.late+" alone", func(ctx context.Context) error {
		_, err := u.Kubectl(ctx, u.late, "-n", u.Name, "patch", "configmap", "shared-0", "-p", `{"data":{"late":"alone"}}`)
		return err
	})
	if err != nil {
		return err
	}
	return u.Crash(ctx, u.late)
}

// fill deploys typical workloads and records the objects and containers.
func (u *upgrade) fill(ctx context.Context) error {
	if err := u.WaitOneCluster(ctx, u.Nodes); err != nil {
		return err
	}
	m, err := u.Membership(ctx, u.client)
	if err != nil {
		return err
	}
	u.apart = !m.Members[0].History
	if err := os.WriteFile(u.File(u.client, "/srv/upgrade.yaml"), []byte(upgradeManifest), 0o600); err != nil {
		return err
	}
	// Objects of a kind that was defined a moment ago are refused at first.
	err = u.Eventually(ctx, "apply the manifest", func(ctx context.Context) error {
		_, err := u.Kubectl(ctx, u.client, "-n", u.Name, "apply", "-f", "/srv/upgrade.yaml")
		return err
	})
	if err != nil {
		return err
	}
	for _, set := range []string{"statefulset/db", "statefulset/single"} {
		if _, err := u.Kubectl(ctx, u.client, "-n", u.Name, "rollout", "status", set, "--timeout=5m"); err != nil {
			return err
		}
	}
	if u.unchanged, err = u.objects(ctx, u.client); err != nil {
		return err
	}
	if u.containers, err = u.running(ctx, u.client); err != nil {
		return err
	}
	out, err := u.On(ctx, u.client, nil, "moot", "backup", olderBackup)
	u.Printf("the older version runs these containers:\n%sand made a backup: %s", u.containers, out)
	return err
}

// objects returns the unchanging objects from a node.
func (u *upgrade) objects(ctx context.Context, node string) (string, error) {
	return u.Kubectl(ctx, node, "-n", u.Name, "get", "words,configmaps,secrets,services", "-l", "part=held", "-o", "yaml")
}

// running lists the containers with their nodes and starts, except those on the late node.
func (u *upgrade) running(ctx context.Context, via string) (string, error) {
	out, err := u.Kubectl(ctx, via, "-n", u.Name, "get", "pods", "-o", `jsonpath={range .items[*]}{.spec.nodeName} {.metadata.name} `+
		`{.status.containerStatuses[*].containerID} {.status.containerStatuses[*].state.running.startedAt}{"\n"}{end}`)
	return withoutLines(out+"\n", u.late+" "), err
}

func (u *upgrade) upgradeUnderWrites(ctx context.Context) error {
	stop, cancel := context.WithCancel(ctx)
	defer cancel()
	var writers errgroup.Group
	var failed atomic.Int64
	for i := range u.Nodes {
		w := &harness.Writer{
			Space: u.Space, Log: u.log, Power: &u.power, Name: fmt.Sprintf("w%d", i),
			Rand: rand.New(rand.NewPCG(uint64(i), 0)), Failed: &failed,
		}
		writers.Go(func() error { return w.Run(stop, ctx, 200*time.Millisecond) })
	}
	var err error
	for _, node := range u.Nodes {
		if err == nil {
			err = u.upgradeNode(ctx, node)
		}
	}
	cancel()
	u.Printf("%d writes were not acknowledged", failed.Load())
	return errors.Join(err, writers.Wait())
}

// nothingMissing compares the nodes with each other and with the acknowledged writes.
func (u *upgrade) nothingMissing(ctx context.Context) error {
	if _, err := u.SameDigest(ctx, u.Nodes); err != nil {
		return err
	}
	return u.log.Check(ctx, u.Space, u.Nodes)
}

// upgradeNode does what a user does: stop the daemon, install, start it.
func (u *upgrade) upgradeNode(ctx context.Context, node string) error {
	err := u.underClients(ctx, "upgrade of "+node, nothing, func(ctx context.Context) error {
		if err := u.Stop(ctx, node); err != nil {
			return err
		}
		u.power.Set([]string{node})
		defer u.power.Set(nil)
		if err := u.Install(node, ""); err != nil {
			return err
		}
		return u.Start(ctx, node)
	})
	if err != nil {
		return err
	}
	u.older = slices.DeleteFunc(u.older, func(n string) bool { return n == node })
	return harness.InTurn(ctx, u.sameContainers, u.eachSeesOthers, func(ctx context.Context) error { return u.warned(ctx, node) })
}

// underClients calls do and checks that the Service's clients noticed no more than allowed, and for
// no longer than promised.
func (u *upgrade) underClients(ctx context.Context, what string, allowed tolerance, do func(context.Context) error) error {
	err := u.tryFault(ctx, fault{what: what, allowed: allowed, do: do, after: func(ctx context.Context) error {
		return errors.Join(u.WaitOneCluster(ctx, u.Nodes), u.backendsReady(ctx, u.Nodes))
	}}, harness.Promised)
	if err != nil {
		return fmt.Errorf("%s: %w", what, err)
	}
	return nil
}

// sameContainers waits until all nodes report the original containers.
func (u *upgrade) sameContainers(ctx context.Context) error {
	return u.Eventually(ctx, "the earlier containers", func(ctx context.Context) error {
		for _, node := range u.Nodes {
			if now, err := u.running(ctx, node); err != nil || now != u.containers {
				return errors.Join(fmt.Errorf("%s has\n%sthere were\n%s", node, now, u.containers), err)
			}
		}
		return nil
	})
}

// pinsRunningPod waits until a pod that the older version started is pinned.
func (u *upgrade) pinsRunningPod(ctx context.Context) error {
	node, err := u.Kubectl(ctx, u.client, "-n", u.Name, "get", "pod", "single-0", "-o", "jsonpath={.spec.nodeName}")
	if err != nil {
		return err
	}
	return u.Reports("single-0 as pinned", func(s testbed.RunOnce) bool { return slices.Contains(s.Pinned, u.Name+"/single-0") }, strings.TrimSpace(node))(ctx)
}

// eachSeesOthers writes through each node and reads it through all.
func (u *upgrade) eachSeesOthers(ctx context.Context) error {
	for _, from := range u.Nodes {
		name := fmt.Sprintf("by-%s-%d", from, time.Now().UnixMilli())
		if err := u.Config(ctx, from, name, map[string]string{"is": from}); err != nil {
			return err
		}
		u.log.Field(name, "is", from)
		for _, to := range u.Nodes {
			err := u.Eventually(ctx, name+" on "+to, func(ctx context.Context) error {
				return u.WantValues(ctx, to, map[string]string{name: from})
			})
			if err != nil {
				return err
			}
		}
	}
	return nil
}

// warned waits until a node advises upgrading exactly the nodes that run the older version.
func (u *upgrade) warned(ctx context.Context, via string) error {
	var older []string
	if u.apart {
		older = slices.DeleteFunc(slices.Clone(u.older), func(n string) bool { return !slices.Contains(u.Nodes, n) })
	}
	return u.Eventually(ctx, "the older members that "+via+" reports", func(ctx context.Context) error {
		m, err := u.Membership(ctx, via)
		if err != nil {
			return err
		}
		want, reported := strings.Join(older, ", "), ""
		for _, w := range m.Warnings {
			if _, rest, ok := strings.Cut(w, "older version of moot on "); ok {
				reported, _, _ = strings.Cut(rest, ":")
			}
		}
		if reported != want {
			return fmt.Errorf("it names %q, not %q", reported, want)
		}
		return nil
	})
}

// oneHistory waits until the objects have the same resourceVersions on all nodes and are otherwise
// unchanged.
func (u *upgrade) oneHistory(ctx context.Context) error {
	began := time.Now()
	err := u.Eventually(ctx, "the same objects and resourceVersions on all nodes", func(ctx context.Context) error {
		first := ""
		for _, node := range u.Nodes {
			now, err := u.objects(ctx, node)
			if err != nil {
				return err
			}
			if first == "" {
				first = now
			}
			if now != first {
				return fmt.Errorf("%s has\n%s\n%s has\n%s", u.Nodes[0], first, node, now)
			}
		}
		return u.sameObjects(first)
	})
	if err != nil {
		return err
	}
	u.Printf("%s after that resourceVersions are the same on %s", harness.Seconds(time.Since(began)), strings.Join(u.Nodes, ", "))
	return nil
}

// sameObjects returns an error if any object has changed since the older version, apart from its
// resourceVersion.
func (u *upgrade) sameObjects(now string) error {
	const version = "    resourceVersion: "
	if withoutLines(now, version) != withoutLines(u.unchanged, version) {
		return fmt.Errorf("objects that nobody changed are\n%s\nwere\n%s", now, u.unchanged)
	}
	return nil
}

// withoutLines removes the lines with a prefix.
func withoutLines(text, begin string) string {
	var b strings.Builder
	for line := range strings.Lines(text) {
		if !strings.HasPrefix(line, begin) {
			b.WriteString(line)
		}
	}
	return b.String()
}

// returnLate starts the node that was off, with the older version at first.
func (u *upgrade) returnLate(ctx context.Context) error {
	err := u.underClients(ctx, "return of "+u.late+" with the older version", someTrouble, func(ctx context.Context) error {
		if err := u.Plug(ctx, u.late); err != nil {
			return err
		}
		return u.Start(ctx, u.late)
	})
	if err != nil {
		return err
	}
	return u.warned(ctx, u.client)
}

// restoreOlder creates a new cluster from the older version's backup.
func (u *upgrade) restoreOlder(ctx context.Context) error {
	b, err := os.ReadFile(u.File(u.client, olderBackup))
	if err != nil {
		return err
	}
	if err := os.WriteFile(u.File(u.late, olderBackup), b, 0o600); err != nil {
		return err
	}
	if err := u.BeginFrom(ctx, u.late, olderBackup); err != nil {
		return err
	}
	now, err := u.objects(ctx, u.late)
	return errors.Join(err, u.sameObjects(now))
}
