package etcd

import (
	"bytes"
	"encoding/json"
	"errors"
	"math/rand/v2"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// client returns a client with the same limits as the API server's client.
func (s *testServer) client() *clientv3.Client {
	s.t.Helper()
	c, err := clientv3.New(clientv3.Config{Endpoints: []string{"unix://" + s.socket}})
	if err != nil {
		s.t.Fatal(err)
	}
	s.t.Cleanup(func() { _ = c.Close() })
	return c
}

// TestLargeObjects: an object that fits into etcd as protocol buffers is accepted as JSON, however
// large that is, and is read back unchanged.
func TestLargeObjects(t *testing.T) {
	s := serve(t, nil)
	c := s.client()
	random := make([]byte, 3<<19)
	for i := range random {
		random[i] = byte(rand.Uint32())
	}
	for name, data := range map[string]any{
		"markup":             strings.Repeat("<a>&", 175<<10),
		"control characters": strings.Repeat("\x1b", 3<<19-1000),
		"quotation marks":    strings.Repeat(`"`, 1<<20),
		"binary":             random,
	} {
		value, err := json.Marshal(map[string]any{"kind": "ConfigMap", "data": data})
		if err != nil {
			t.Fatal(err)
		}
		packed, err := Pack(value)
		if err != nil {
			t.Fatal(err)
		}
		created, err := c.Txn(t.Context()).If(clientv3.Compare(clientv3.ModRevision(name), "=", 0)).Then(clientv3.OpPut(name, string(packed))).Commit()
		if err != nil || !created.Succeeded {
			t.Errorf("create %s of %d bytes, packed %d: %v", name, len(value), len(packed), err)
			continue
		}
		if _, err := c.Put(t.Context(), name, string(packed)); err != nil {
			t.Errorf("put %s: %v", name, err)
		}
		got, err := c.Get(t.Context(), name)
		if err != nil || len(got.Kvs) != 1 || !bytes.Equal(got.Kvs[0].Value, value) {
			t.Errorf("get %s: %v", name, err)
		}
	}
}

// TestPackedTooLarge: packed values have the same size limit, and other values are not unpacked.
func TestPackedTooLarge(t *testing.T) {
	s := serve(t, nil)
	kv := s.kv()
	bomb, err := Pack(make([]byte, 64<<20))
	if err != nil {
		t.Fatal(err)
	}
	if _, err := kv.Put(t.Context(), &pb.PutRequest{Key: []byte("/k"), Value: bomb}); !errors.Is(rpctypes.Error(err), rpctypes.ErrRequestTooLarge) {
		t.Errorf("64 MiB packed into %d bytes: got %v, want ErrRequestTooLarge", len(bomb), err)
	}
	if _, err := kv.Put(t.Context(), &pb.PutRequest{Key: []byte("/k"), Value: []byte(packedPrefix + "no")}); status.Code(err) != codes.InvalidArgument {
		t.Errorf("packed prefix with invalid data: got %v, want InvalidArgument", err)
	}
	if small, err := Pack([]byte("{}")); err != nil || string(small) != "{}" {
		t.Errorf("a small value is packed as %q, %v", small, err)
	}
}
