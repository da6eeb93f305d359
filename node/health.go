package node

import (
	"fmt"
	"math"
	"net/netip"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/mootkube/moot/gossip"
	"github.com/mootkube/moot/node/control"
	"github.com/mootkube/moot/node/health"
)

const (
	// aloneFor is how long all other members must be unreachable before the user is warned.
	aloneFor = 30 * time.Second
	// diskAnswersWithin is how long a write to the store's disk may take.
	diskAnswersWithin = 5 * time.Second
	// A disk is low if less than lowBytes and less than a lowShare-th of it are available.
	lowBytes, lowShare = 2 << 30, 10
)

// inspect completes a status, and returns the problems that it shows. Add a new check here.
func (n *Node) inspect(s *control.Status, r *replica) []health.Condition {
	s.Status = r.agent.Status()
	s.Store = control.StoreStatus{Revision: r.db.Revision(), CompactedRevision: r.db.CompactRevision(), Bytes: r.db.Size()}
	if fs := (unix.Statfs_t{}); unix.Statfs(n.cfg.DataDir, &fs) == nil {
		s.Disk = control.DiskStatus{Bytes: fs.Blocks * uint64(fs.Bsize), AvailableBytes: fs.Bavail * uint64(fs.Bsize)}
	}
	now := time.Now()
	return slices.Concat(
		checkDisk(s.Disk, n.cfg.DataDir, r.db.CheckCanLead),
		checkCertificates(s, n.cfg.PKIDir(), now),
		checkRunOnce(s.RunOnce),
		checkMembers(s.Members),
		checkIsolation(s.Members, n.cfg.PeerAddr(), now),
	)
}

// checkDisk asks canWrite, which is [store.Store.CheckCanLead].
func checkDisk(disk control.DiskStatus, dir string, canWrite func(patience time.Duration) error) []health.Condition {
	if err := canWrite(math.MaxInt64); err != nil {
		return []health.Condition{health.New(health.DiskFull, dir, "the store cannot write: "+err.Error())}
	}
	if err := canWrite(diskAnswersWithin); err != nil {
		return []health.Condition{health.New(health.DiskStalled, dir, dir+": "+err.Error())}
	}
	if disk.AvailableBytes < min(lowBytes, disk.Bytes/lowShare) {
		return []health.Condition{health.New(health.DiskLow, dir, fmt.Sprintf("the disk of %s has only %d MiB free", dir, disk.AvailableBytes>>20))}
	}
	return nil
}

func checkRunOnce(s *control.RunOnceStatus) []health.Condition {
	found := health.Each(health.FenceFails, s.FenceProblems...)
	if shared := s.Warnings[:len(s.Warnings)-len(s.FenceProblems)]; len(shared) > 0 {
		found = append(found, health.New(health.WitnessFails, "tie-breaker", strings.Join(shared, "; ")))
	}
	if s.Enforced && !s.Primary {
		found = append(found, health.New(health.NotPrimary, "side", "this side is not primary, so it runs only pinned run-once pods: "+s.Why))
	}
	if len(s.Frozen) > 0 {
		found = append(found, health.New(health.PodsFrozen, "pods", "the run lease has ended, and these pods are frozen: "+strings.Join(s.Frozen, ", ")))
	}
	return found
}

func checkMembers(members []gossip.MemberStatus) (found []health.Condition) {
	var older, noPings []string
	for i := range members {
		m := &members[i]
		report := func(applies bool, code health.Code, what string) {
			if applies {
				found = append(found, health.New(code, m.Name, m.Name+" "+what))
			}
		}
		cause := ""
		if m.Error != "" {
			cause = ": " + m.Error
		}
		report(m.State == gossip.StateDead, health.MemberDead, "does not answer"+cause)
		report(m.State == gossip.StateStalled, health.MemberStalled, "is stalled: its pods run, but its daemon does not answer"+cause)
		report(m.Live() && m.ClocksApart(), health.ClocksApart, fmt.Sprintf("has a clock that differs from this node's by %s", m.ClockOffset.Abs().Round(time.Second)))
		report(m.State == gossip.StateAlive && m.Error != "", health.ReplicationFails, "does not replicate with this node"+cause)
		report(m.Differs, health.ReplicasDiffer, "has applied the same changes but has different content: "+m.Digest)
		if m.RunsOlderVersion() {
			older = append(older, m.Name)
		}
		if m.NoPings {
			noPings = append(noPings, m.Name)
		}
	}
	if len(older) > 0 {
		found = append(found, health.New(health.MemberOlder, "members", "older version of moot on "+strings.Join(older, ", ")).WithRemedy(
			"upgrade it. Until then two conflicting updates through different nodes may both succeed; moot conflicts lists the one that was not kept"))
	}
	if len(noPings) > 0 {
		found = append(found, health.New(health.FenceUnreachable, "members",
			"the fence on "+strings.Join(noPings, ", ")+" does not answer pings, so a stalled daemon there counts as a dead machine"))
	}
	return found
}

// checkIsolation reports if this node, at the given address, reaches no other member. If all members
// have new addresses, for example after a move or a new router, only the user knows where they are.
func checkIsolation(members []gossip.MemberStatus, at netip.AddrPort, now time.Time) []health.Condition {
	missing := 0
	for i := range members {
		switch m := &members[i]; {
		case m.Self || m.State == gossip.StateLeft:
		case m.Live() || m.State == gossip.StateStalled || now.Sub(m.Since) < aloneFor:
			return nil
		default:
			missing++
		}
	}
	if missing == 0 {
		return nil
	}
	return []health.Condition{health.New(health.Isolated, "", "no other member answers at its last address").WithRemedy(fmt.Sprintf(
		"check the network, and start the other members; if their addresses changed, restart them with --join %s, or restart this node with --join and the new address of one of them", at))}
}
