package store

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"
)

func BenchmarkPut(b *testing.B) {
	for _, writers := range []int{1, 64} {
		for _, class := range []string{"pods", "events"} {
			b.Run(fmt.Sprintf("writers=%d/%s", writers, class), func(b *testing.B) {
				s, _ := start(b, testConfig(b))
				value := make([]byte, 2000)
				var n atomic.Int64
				b.SetParallelism((writers + 1) / 2)
				b.ReportAllocs()
				b.RunParallel(func(pb *testing.PB) {
					for pb.Next() {
						i := n.Add(1)
						key := fmt.Appendf(nil, "/registry/%s/default/object-%d", class, i%1000)
						_, err := s.Txn(b.Context(), Txn{Then: []Op{{Kind: OpPut, Key: key, Value: value}}})
						if err != nil {
							b.Fatal(err)
						}
					}
				})
			})
		}
	}
}

// BenchmarkRead reads objects of a few KB after many other writes. The objects were either written
// together, or each updated at a different time.
func BenchmarkRead(b *testing.B) {
	const objects, page = 5000, 500
	for _, layout := range []string{"together", "scattered"} {
		s, _ := start(b, testConfig(b))
		rng := rand.New(rand.NewPCG(1, 2))
		value := func() []byte {
			v := make([]byte, 1024+rng.IntN(4096))
			for i := range v {
				v[i] = byte(' ' + rng.IntN(90))
			}
			return v
		}
		key := func(i int) []byte { return fmt.Appendf(nil, "/registry/configmaps/bench/%06d", i) }
		end := []byte("/registry/configmaps0")
		write := func(count int, key func(i int) []byte) {
			var group errgroup.Group
			group.SetLimit(64)
			for i := range count {
				op := Op{Kind: OpPut, Key: key(i), Value: value()}
				group.Go(func() error {
					_, err := s.Txn(b.Context(), Txn{Then: []Op{op}})
					return err
				})
			}
			if err := group.Wait(); err != nil {
				b.Fatal(err)
			}
		}
		write(objects, key)
		order := rng.Perm(objects)
		write(6*objects, func(i int) []byte {
			if i%6 == 0 && layout == "scattered" {
				return key(order[i/6])
			}
			return fmt.Appendf(nil, "/registry/pods/bench/%d", i%objects)
		})
		read := func(name string, do func(n int) error) {
			b.Run(layout+"/"+name, func(b *testing.B) {
				b.ReportAllocs()
				before := cpuTime(b)
				n := 0
				for ; b.Loop(); n++ {
					if err := do(n); err != nil {
						b.Fatal(err)
					}
				}
				b.ReportMetric(float64((cpuTime(b)-before).Microseconds())/float64(n), "cpu-µs/op")
			})
		}
		read("get", func(n int) error {
			_, err := s.Range(b.Context(), RangeRequest{Key: key(n * 7919 % objects)})
			return err
		})
		read("pages", func(int) error {
			for from := 0; from < objects; from += page {
				if _, err := s.Range(b.Context(), RangeRequest{Key: key(from), End: end, Limit: page}); err != nil {
					return err
				}
			}
			return nil
		})
		read("first get", func(n int) error {
			s.cached.clear()
			_, err := s.Range(b.Context(), RangeRequest{Key: key(n * 7919 % objects)})
			return err
		})
		read("first stream", func(int) error {
			s.cached.clear()
			return s.RangeStream(b.Context(), RangeRequest{Key: key(0), End: end}, func(RangeResult) error { return nil })
		})
		read("stream", func(int) error {
			return s.RangeStream(b.Context(), RangeRequest{Key: key(0), End: end}, func(RangeResult) error { return nil })
		})
	}
}

// cpuTime returns the process's CPU time, which other processes hardly affect.
func cpuTime(b *testing.B) time.Duration {
	var used syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &used); err != nil {
		b.Fatal(err)
	}
	return time.Duration(used.Utime.Nano() + used.Stime.Nano())
}

// BenchmarkReplicate replicates puts from one store to another, frame by frame.
func BenchmarkReplicate(b *testing.B) {
	for _, class := range []string{"pods", "events"} {
		b.Run(class, func(b *testing.B) {
			from, _ := start(b, testConfig(b))
			to, _ := start(b, testConfig(b))
			value := []byte(`{"apiVersion":"v1","kind":"ConfigMap","metadata":{"uid":"u"},"data":{"x":"` + strings.Repeat("x", 2000) + `"}}`)
			var group sync.WaitGroup
			for i := range 16 {
				group.Go(func() {
					for n := i; n < b.N; n += 16 {
						put(b, from, fmt.Sprintf("/registry/%s/default/object-%d", class, n%1000), string(value))
					}
				})
			}
			b.ReportAllocs()
			group.Wait()
			tail, err := from.Tail(b.Context(), nil)
			if err != nil {
				b.Fatal(err)
			}
			defer tail.Close()
			b.ResetTimer()
			for !to.Vector().Includes(from.Vector()) {
				f, err := tail.Next(b.Context())
				if err != nil {
					b.Fatal(err)
				}
				if err := to.Apply(b.Context(), f.Records, f.Vector); err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}
