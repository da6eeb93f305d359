package etcd

import (
	"context"
	"errors"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/metadata"

	"github.com/mootkube/moot/gossip/store"
)

// leaderless is a store whose leader cannot be reached.
type leaderless struct{ *store.Store }

func (leaderless) Fresh(context.Context) error { return errors.New("no leader") }

func TestAllowStaleReadsWithoutLeader(t *testing.T) {
	s := serve(t, nil)
	s.put("/a", "1")
	kv := &kvService{store: leaderless{s.store}}
	request := &pb.RangeRequest{Key: []byte("/a")}
	if _, err := kv.rangeKeys(t.Context(), request); err == nil {
		t.Error("a linearizable read succeeded without a leader")
	}
	sent, _ := metadata.FromOutgoingContext(AllowStale(t.Context()))
	if got, err := kv.rangeKeys(metadata.NewIncomingContext(t.Context(), sent), request); err != nil || len(got.kvs) != 1 {
		t.Errorf("stale read: %+v, %v", got, err)
	}
}
