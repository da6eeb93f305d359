package monitor

import (
	"slices"
	"strings"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/mootkube/moot/gossip"
	"github.com/mootkube/moot/node/control"
	"github.com/mootkube/moot/node/health"
)

// Metric describes one metric. Its name and labels are stable. A name that ends in _total is a counter.
type Metric struct {
	Name, Help string
	Labels     []string
	// read calls emit for each series. It is nil for the histogram.
	read func(s *control.Status, emit emit)
}

type emit func(value float64, labels ...string)

// Metrics lists Moot's own metrics. None has a series per member, because each of many nodes would
// then report on all others.
func Metrics() []Metric {
	return []Metric{
		{"moot_build_info", "Always 1.", []string{"version"}, func(s *control.Status, emit emit) { emit(1, s.Versions.Moot) }},
		{"moot_condition", "Number of current problems with this code.", []string{"code", "severity"}, conditions},
		{"moot_members", "Members in this state, as this node sees them.", []string{"state"}, members},
		{"moot_is_leader", "1 if this node leads its side.", nil, func(s *control.Status, emit emit) { emit(oneIf(s.Leader == s.Node)) }},
		{"moot_leader_changes_total", "Changes of the leader that this daemon has seen.", nil, func(s *control.Status, emit emit) { emit(float64(max(s.Leaders, 1) - 1)) }},
		{"moot_replication_lag_changes", "Most changes that this node lacks of one member that is alive (behind), or the reverse (ahead).", []string{"direction"}, lag},
		{writesName, writesHelp, nil, nil},
		{"moot_writes_total", "Acknowledged writes, by whether a peer had them on disk too.", []string{"copies"}, func(s *control.Status, emit emit) {
			emit(float64(s.Acks.Peer), "peer")
			emit(float64(s.Acks.Alone+s.Acks.TimedOut), "local")
		}},
		{"moot_conflicts", "Values that lost in a merge, as moot conflicts lists them.", nil, func(s *control.Status, emit emit) { emit(float64(s.Conflicts)) }},
		{"moot_side_primary", "1 if this node is on the primary side.", nil, func(s *control.Status, emit emit) { emit(oneIf(s.RunOnce.Primary)) }},
		{"moot_fenced_members", "Members that the primary side counts as fenced.", nil, func(s *control.Status, emit emit) { emit(float64(len(s.RunOnce.Fenced))) }},
		{"moot_run_once_pods", "Run-once pods on this node that are running, pinned, frozen, killed by the fence, or waiting.", []string{"state"}, runOncePods},
		{"moot_substitutes", "Pods on lost nodes that have a substitute. Only the leader counts them.", nil, substitutes},
		{"moot_disk_size_bytes", "Size of the data directory's file system.", nil, func(s *control.Status, emit emit) { emit(float64(s.Disk.Bytes)) }},
		{"moot_disk_available_bytes", "Free space on that file system.", nil, func(s *control.Status, emit emit) { emit(float64(s.Disk.AvailableBytes)) }},
		{"moot_store_size_bytes", "Size of the store on disk.", nil, func(s *control.Status, emit emit) { emit(float64(s.Store.Bytes)) }},
		{"moot_certificate_expiry_timestamp_seconds", "When the first of this node's certificates expires.", nil, func(s *control.Status, emit emit) {
			emit(float64(s.CertificatesExpire.Unix()))
		}},
	}
}

func oneIf(b bool) float64 {
	if b {
		return 1
	}
	return 0
}

func conditions(s *control.Status, emit emit) {
	count := map[health.Code]float64{}
	for _, c := range s.Conditions {
		count[c.Code]++
	}
	for _, kind := range health.Kinds() {
		emit(count[kind.Code], string(kind.Code), string(kind.Severity))
	}
}

func members(s *control.Status, emit emit) {
	count := map[gossip.State]float64{}
	for i := range s.Members {
		count[s.Members[i].State]++
	}
	for _, state := range []gossip.State{gossip.StateAlive, gossip.StateSuspect, gossip.StateRestarting, gossip.StateStalled, gossip.StateDead} {
		emit(count[state], string(state))
	}
}

func lag(s *control.Status, emit emit) {
	var behind, ahead uint64
	for i := range s.Members {
		if m := &s.Members[i]; m.State == gossip.StateAlive {
			behind, ahead = max(behind, m.Behind), max(ahead, m.Ahead)
		}
	}
	emit(float64(behind), "behind")
	emit(float64(ahead), "ahead")
}

func runOncePods(s *control.Status, emit emit) {
	once := s.RunOnce
	for state, count := range map[string]int{
		"running": once.Running - len(once.Pinned), "pinned": len(once.Pinned),
		"frozen": len(once.Frozen), "killed": len(once.Stopped) - len(once.Frozen), "waiting": len(once.Waiting),
	} {
		emit(float64(count), state)
	}
}

func substitutes(s *control.Status, emit emit) {
	count := 0
	if s.Leading != nil {
		for _, n := range s.Leading.Nodes {
			count += n.Substituted
		}
	}
	emit(float64(count))
}

// collector reads one status for each scrape.
type collector struct {
	writes  *Writes
	status  func() control.Status
	metrics []Metric
}

func newCollector(writes *Writes, status func() control.Status) *collector {
	return &collector{writes, status, slices.DeleteFunc(Metrics(), func(m Metric) bool { return m.read == nil })}
}

func (m Metric) desc() *prometheus.Desc { return prometheus.NewDesc(m.Name, m.Help, m.Labels, nil) }

// Describe is part of [prometheus.Collector].
func (c *collector) Describe(out chan<- *prometheus.Desc) {
	c.writes.Describe(out)
	for _, m := range c.metrics {
		out <- m.desc()
	}
}

// Collect is part of [prometheus.Collector].
func (c *collector) Collect(out chan<- prometheus.Metric) {
	c.writes.Collect(out)
	s := c.status()
	for _, m := range c.metrics {
		desc, kind := m.desc(), prometheus.GaugeValue
		if strings.HasSuffix(m.Name, "_total") {
			kind = prometheus.CounterValue
		}
		m.read(&s, func(value float64, labels ...string) {
			out <- prometheus.MustNewConstMetric(desc, kind, value, labels...)
		})
	}
}
