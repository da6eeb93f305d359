package peerimage

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"net"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencontainers/go-digest"
	ocispec "github.com/opencontainers/image-spec/specs-go/v1"
)

var (
	testBlob   = bytes.Repeat([]byte("layer"), 100_000)
	testDigest = digest.FromBytes(testBlob)
	testQuery  = Query{Name: "example.com/app@" + testDigest.String()}
)

// testMember is a member whose store has one image or none.
type testMember struct {
	*Exchange
	has   atomic.Bool
	serve func(context.Context, net.Conn)
}

func (m *testMember) Lookup(context.Context, Query) (*Offer, error) {
	if !m.has.Load() {
		return nil, nil
	}
	return &Offer{Target: ocispec.Descriptor{Digest: testDigest, Size: 1}}, nil
}

func (m *testMember) Open(_ context.Context, blob digest.Digest) (io.ReadCloser, error) {
	if !m.has.Load() || blob != testDigest {
		return nil, ErrNoBlob
	}
	return io.NopCloser(bytes.NewReader(testBlob)), nil
}

// newCluster returns the members n0, n1 and so on.
func newCluster(t *testing.T, size int) map[string]*testMember {
	t.Helper()
	members := map[string]*testMember{}
	for i := range size {
		name := fmt.Sprint("n", i)
		m := &testMember{Exchange: New(Config{
			Name: name, Log: slog.New(slog.DiscardHandler),
			Peers: func() []string {
				return slices.DeleteFunc(slices.Collect(maps.Keys(members)), func(other string) bool { return other == name })
			},
			Dial: func(_ context.Context, to string) (net.Conn, error) {
				client, server := net.Pipe()
				go members[to].serve(t.Context(), server)
				return client, nil
			},
		})}
		m.SetStore(m)
		m.serve = m.Serve
		members[name] = m
	}
	return members
}

func hang(ctx context.Context, _ net.Conn) { <-ctx.Done() }

func hangUp(_ context.Context, conn net.Conn) { _ = conn.Close() }

func TestOneMemberDownloads(t *testing.T) {
	for failures := range maxLockAttempts {
		synctest.Test(t, func(t *testing.T) {
			var downloads atomic.Int32
			var group sync.WaitGroup
			for _, m := range newCluster(t, 10) {
				group.Go(func() {
					offers, done := m.Locate(t.Context(), testQuery)
					defer done()
					if len(offers) == 0 {
						<-time.After(30 * time.Second)
						m.has.Store(int(downloads.Add(1)) > failures)
					}
				})
			}
			group.Wait()
			if got := int(downloads.Load()); got != failures+1 {
				t.Errorf("%d downloads, of which %d failed", got, failures)
			}
		})
	}
}

func TestLockWaitIsBounded(t *testing.T) {
	for name, c := range map[string]struct {
		hold func(*testing.T, *testMember, string)
		want time.Duration
	}{
		"endless download": {func(t *testing.T, m *testMember, _ string) {
			_, done := m.Locate(t.Context(), testQuery)
			t.Cleanup(done)
		}, maxLockWait},
		"silent holder": {func(t *testing.T, m *testMember, key string) {
			if _, _, err := m.call(t.Context(), coordinator(m.members(), key), request{Lock: key}); err != nil {
				t.Fatal(err)
			}
		}, heartbeatTimeout},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				members := newCluster(t, 3)
				c.hold(t, members["n0"], testQuery.Name+" ")
				start := time.Now()
				offers, done := members["n1"].Locate(t.Context(), testQuery)
				done()
				if took := time.Since(start); took != c.want || len(offers) != 0 {
					t.Errorf("waited %s, want %s; offers %v", took, c.want, offers)
				}
			})
		})
	}
}

func TestBadPeersCostOneTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		members := newCluster(t, 5)
		members["n1"].serve, members["n2"].serve, members["n3"].serve = hang, hang, hangUp
		start := time.Now()
		offers, done := members["n0"].Locate(t.Context(), testQuery)
		done()
		if took := time.Since(start); took != replyTimeout || len(offers) != 0 {
			t.Errorf("took %s, offers %v", took, offers)
		}
		members["n0"].has.Store(true)
		members["n4"].has.Store(true)
		if got := members["n0"].Sources(members["n0"].Find(t.Context(), testQuery), testDigest); !slices.Equal(got, []string{"n4"}) {
			t.Errorf("sources %v", got)
		}
	})
}

func TestOpen(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		members := newCluster(t, 3)
		members["n1"].has.Store(true)
		members["n2"].serve = func(ctx context.Context, conn net.Conn) { // one byte per second
			_, _ = conn.Read(make([]byte, maxLine))
			_, err := conn.Write([]byte("{}\n"))
			for err == nil {
				select {
				case <-time.After(time.Second):
					_, err = conn.Write([]byte{0})
				case <-ctx.Done():
					return
				}
			}
		}
		read := func(member string, blob digest.Digest) ([]byte, error) {
			r, err := members["n0"].Exchange.Open(t.Context(), member, blob, 1<<10)
			if err != nil {
				return nil, err
			}
			defer func() { _ = r.Close() }()
			return io.ReadAll(r)
		}
		if got, err := read("n1", testDigest); err != nil || !bytes.Equal(got, testBlob) {
			t.Errorf("read %d bytes: %v", len(got), err)
		}
		if _, err := read("n1", digest.FromString("other")); !errors.Is(err, ErrNoBlob) {
			t.Errorf("missing blob: %v", err)
		}
		if _, err := read("n1", "sha256:../x"); err == nil || errors.Is(err, ErrNoBlob) {
			t.Errorf("invalid digest: %v", err)
		}
		start := time.Now()
		if _, err := read("n2", testDigest); !errors.Is(err, os.ErrDeadlineExceeded) || time.Since(start) != rateWindow {
			t.Errorf("slow peer: %v after %s", err, time.Since(start))
		}
	})
}

func TestUploadsAreLimited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		members := newCluster(t, 2)
		members["n1"].has.Store(true)
		open := func(blob digest.Digest, want error) io.Closer {
			r, err := members["n0"].Exchange.Open(t.Context(), "n1", blob, 1)
			if !errors.Is(err, want) {
				t.Fatalf("got %v, want %v", err, want)
			}
			return r
		}
		var last io.Closer
		for range maxUploads {
			last = open(testDigest, nil)
		}
		open(testDigest, ErrBusy)
		open(digest.FromString("other"), ErrNoBlob)
		_ = last.Close()
		synctest.Wait()
		open(testDigest, nil)
	})
}

func TestChoose(t *testing.T) {
	offers := []Offer{
		{Member: "imported", Access: Imported, Tagged: time.Unix(1, 0)},
		{Member: "authorized", Access: Authorized, Tagged: time.Unix(3, 0)},
		{Member: "public", Access: Public, Tagged: time.Unix(2, 0)},
		{Member: "private", Tagged: time.Unix(4, 0)},
		{Member: "unknown", Access: "other", Tagged: time.Unix(5, 0)},
	}
	all := []Access{Imported, Public, Authorized}
	for _, c := range []struct {
		from    int
		allowed []Access
		want    string
	}{{0, all, "authorized"}, {0, all[:2], "public"}, {0, all[:1], "imported"}, {1, all[:1], ""}, {2, all, "public"}, {3, all, ""}} {
		if got, ok := Choose(offers[c.from:], c.allowed); got.Member != c.want || ok != (c.want != "") {
			t.Errorf("%+v: chose %q", c, got.Member)
		}
	}
}

func FuzzServe(f *testing.F) {
	for _, line := range []string{`{}`, `{"find":{"name":"a"}}`, `{"blob":"x"}`, `{"blob":"` + testDigest.String() + `"}`, `{"lock":"a"}`, strings.Repeat("[", 2*maxLine)} {
		f.Add(line + "\n")
	}
	f.Fuzz(func(t *testing.T, input string) {
		synctest.Test(t, func(t *testing.T) {
			m := newCluster(t, 1)["n0"]
			m.has.Store(true)
			client, server := net.Pipe()
			go func() { _, _ = io.WriteString(client, input) }()
			go func() { _, _ = io.Copy(io.Discard, client) }()
			m.Serve(t.Context(), server)
			if len(m.locks.held) != 0 || m.streams.Load() != 0 {
				t.Error("the request left state behind")
			}
		})
	})
}
