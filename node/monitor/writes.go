package monitor

import (
	"context"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/mootkube/moot/gossip/etcd"
	"github.com/mootkube/moot/gossip/store"
)

const writesName, writesHelp = "moot_write_duration_seconds", "Time of the API server's transactions in the store, including forwarding and replication."

// Writes measures the latency of writes.
type Writes struct{ prometheus.Histogram }

// NewWrites returns a histogram from half a millisecond to 16 s.
func NewWrites() *Writes {
	return &Writes{prometheus.NewHistogram(prometheus.HistogramOpts{Name: writesName, Help: writesHelp, Buckets: prometheus.ExponentialBuckets(0.0005, 2, 16)})}
}

// Time returns a store whose transactions are measured.
func (w *Writes) Time(s etcd.Store) etcd.Store { return timedStore{s, w} }

type timedStore struct {
	etcd.Store
	writes *Writes
}

func (s timedStore) Txn(ctx context.Context, txn store.Txn) (store.TxnResult, error) {
	defer prometheus.NewTimer(s.writes).ObserveDuration()
	return s.Store.Txn(ctx, txn)
}
