package nodes

import (
	"log/slog"
	"time"

	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/record"
	componentconfig "k8s.io/component-base/config"
)

// Config configures the handling of nodes. Start from [DefaultConfig].
type Config struct {
	Log *slog.Logger

	// Tenure identifies this tenure within the process. It must be greater than the previous tenure's
	// number.
	Tenure uint64

	// NodeGrace is how long a member may run without a kubelet before its Node is marked as lost.
	// The user's node-monitor-grace-period overrides it. If Nodes is nil, it is how long a node may
	// go without a heartbeat.
	NodeGrace time.Duration

	// Node is the name of this node. Only its own kubelet renews its Lease.
	Node string
	// Nodes lists all members, including this node and members that are dead or have left. It must
	// be fast and safe to call at any time. If it is nil, Leases alone decide about node health, as
	// upstream.
	Nodes func() []Health
	// Component is nil while partition policies are not enforced. This side then counts as
	// primary, and pods that must not run twice are deleted after EvictionDelay.
	Component *Component

	// EvictionDelay is how long pods stay on a node that is lost or not ready before they are
	// deleted, unless they tolerate it for longer. Their substitutes start earlier.
	EvictionDelay time.Duration
	// StallGrace is how long a node whose daemon is silent stays ready.
	StallGrace time.Duration
	// ReturnGrace is how long a pod whose node is back may take to become ready before its
	// substitute takes its place.
	ReturnGrace time.Duration
	// ReturnSettle is how long a member must be back before ready substitutes end.
	ReturnSettle time.Duration
	// StartupGrace is how long the leader waits for a member that it has not seen since it started.
	// It is also how long a member that is back may take to become healthy.
	StartupGrace time.Duration

	// RebalanceAfter is how long a node must be back and steady before the pods that replaced its
	// own may move again. Zero leaves them where they are.
	RebalanceAfter time.Duration

	// Awake, if not nil, returns when this process resumed after its last pause that ended a
	// tenure, or zero if there was none. For WakeGrace after that time, no pods are
	// moved from members that seem dead. They may run on the same paused host and resume a little
	// later.
	Awake     func() time.Time
	WakeGrace time.Duration

	// Report, if not nil, is called whenever the tenure's report about nodes changes. It must be
	// fast.
	Report func(Report)
}

// DefaultConfig returns the default times.
func DefaultConfig() Config {
	return Config{
		Log:           slog.New(slog.DiscardHandler),
		NodeGrace:     30 * time.Second,
		EvictionDelay: 5 * time.Minute,
		StallGrace:    50 * time.Second,
		ReturnSettle:  10 * time.Second,
		ReturnGrace:   30 * time.Second,
		StartupGrace:  time.Minute,
		WakeGrace:     15 * time.Second,
	}
}

// Never is a time that does not end, but that can be added to a date.
const Never = 10 * 365 * 24 * time.Hour

// TakenOver holds the user's settings for the jobs that the leader takes over from upstream's
// controllers.
type TakenOver struct {
	KubeletGrace time.Duration // how long a node may be without a kubelet
	Evicts       bool          // pods are evicted from nodes with NoExecute taints
	// The number of workers for ReplicaSets and for ReplicationControllers; 0 if disabled.
	ReplicaSets, ReplicationControllers int
	Connection                          componentconfig.ClientConnectionConfiguration
}

// Clients are the leader's access to the API.
type Clients struct {
	Leader kubernetes.Interface // without a timeout
	// Controllers has the identity of upstream's controllers, which may list everything.
	Controllers *rest.Config
	Events      record.EventRecorder
}
