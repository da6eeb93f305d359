package rebalance

import (
	"maps"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"
	podutil "k8s.io/kubernetes/pkg/api/v1/pod"

	"github.com/mootkube/moot/sched/partition"
)

// Member is one observation of a node that belongs to the cluster.
type Member struct {
	Name    string
	Healthy bool // it answers, is ready and accepts pods
	// Since is when its state last changed, and StartTime identifies the run of its daemon. They
	// reveal a fault between two observations, and are only compared for equality.
	Since     time.Time
	StartTime uint64
}

// Steadiness records since when each member has been unchanged. The zero value knows no members.
type Steadiness map[string]streak

type streak struct {
	member Member
	began  time.Time
}

// Observe returns the record after an observation of all members.
func (s Steadiness) Observe(now time.Time, members []Member) Steadiness {
	next := make(Steadiness, len(members))
	for _, m := range members {
		known := s[m.Name]
		if known.member != m {
			known = streak{member: m, began: now}
		}
		next[m.Name] = known
	}
	return next
}

// Members returns the members. Those that have been healthy for the given time are steady.
func (s Steadiness) Members(now time.Time, after time.Duration) Members {
	members := make(Members, len(s))
	for name, streak := range s {
		members[name] = streak.member.Healthy && now.Sub(streak.began) >= after
	}
	return members
}

// Members says for each member whether it is steady.
type Members map[string]bool

// Candidate reports whether a pod replaced one on a lost node, and may be moved again.
func Candidate(pod *corev1.Pod) bool {
	return pod.Annotations[partition.MovedFrom] != "" && pod.DeletionTimestamp == nil && !podutil.IsPodTerminal(pod)
}

// Due reports whether a pod is a candidate whose original's node is steady again or has left.
func (m Members) Due(pod *corev1.Pod) bool {
	steady, member := m[pod.Annotations[partition.MovedFrom]]
	return Candidate(pod) && (steady || !member)
}

func (m Members) allSteady() bool { return !slices.Contains(slices.Collect(maps.Values(m)), false) }
