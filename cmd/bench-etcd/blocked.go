package main

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
)

// event is a disruption of a cluster during writes.
type event struct {
	name   string
	leader bool                 // it happens to the leader, else to a follower
	end    func(*process) error // nil: nothing happens
	goal   time.Duration        // the longest wait; 0 for none
}

var events = []event{
	{"nothing", false, nil, 0},
	{"the leader is killed", true, (*process).kill, 1500 * time.Millisecond},
	{"the leader is stopped", true, (*process).end, 300 * time.Millisecond},
	{"a follower is killed", false, (*process).kill, 0},
}

// kill ends a member as a crash would.
func (p *process) kill() error {
	if err := p.cmd.Process.Kill(); err != nil {
		return err
	}
	_ = p.cmd.Wait() // reports the kill
	return nil
}

const (
	writeEvery = 10 * time.Millisecond
	steadyFor  = 3 * time.Second // time without a new term
	watchFor   = 5 * time.Second // minimum time to observe after the event
	settleWait = 2 * time.Minute
	answerWait = 15 * time.Second // timeout for a response or an error
)

// compareBlocked prints how long writes through one member stall when another member stops.
func compareBlocked(ctx context.Context, s settings) (err error) {
	var servers []*server
	defer func() {
		for _, v := range servers {
			err = errors.Join(err, v.stop())
		}
	}()
	for _, name := range []string{"moot", "etcd"} {
		v, err := start(ctx, name, s)
		if err != nil {
			return err
		}
		servers = append(servers, v)
	}
	busy, err := machineLoad()
	if err != nil {
		return err
	}
	fmt.Printf("Longest time without an answered write, of writes every %v through a follower that stays, three members on each side, median of %d rounds (fastest to slowest)\n\n", writeEvery, s.rounds)
	fmt.Printf("%s; %d processors; load before: %s\n\n", time.Now().UTC().Format(time.DateOnly), runtime.NumCPU(), busy)
	fmt.Println("| what happens | Moot | etcd | ratio | writes failed, Moot | etcd |")
	fmt.Println("|---|---:|---:|---:|---:|---:|")
	var missed []error
	for _, e := range events {
		var gaps [2][]time.Duration
		var failed [2]int
		for round := range s.rounds {
			for i := range servers {
				i := (i + round) % len(servers) // neither always goes first
				gap, lost, err := servers[i].without(ctx, e)
				if err != nil {
					return fmt.Errorf("%s, %s: %w", servers[i].name, e.name, err)
				}
				gaps[i], failed[i] = append(gaps[i], gap), failed[i]+lost
			}
		}
		fmt.Printf("| %s | %s | %s | %.2f | %d | %d |\n", e.name, spread(gaps[0]), spread(gaps[1]),
			float64(median(gaps[0]))/float64(median(gaps[1])), failed[0], failed[1])
		if e.goal > 0 && median(gaps[0]) > e.goal {
			missed = append(missed, fmt.Errorf("missed a goal: when %s, writes wait longer than %s", e.name, e.goal))
		}
	}
	return errors.Join(missed...)
}

func median(all []time.Duration) time.Duration {
	slices.Sort(all)
	return all[len(all)/2]
}

func spread(all []time.Duration) string {
	return fmt.Sprintf("**%v** (%v to %v)", round(median(all)), round(all[0]), round(all[len(all)-1]))
}

// without applies an event to one member while writes go through another. It returns the longest
// time without a response and the number of failed writes. It then restarts the member.
func (v *server) without(ctx context.Context, e event) (gap time.Duration, failed int, err error) {
	leader, followers, err := v.settle(ctx)
	if err != nil {
		return 0, 0, err
	}
	gone, stays := followers[0], followers[1]
	if e.leader {
		gone = leader
	}
	conn, err := dial(stays.socket)
	if err != nil {
		return 0, 0, err
	}
	defer func() { err = errors.Join(err, conn.Close()) }()
	w := beginWriting(ctx, conn)
	if err := w.await(ctx, time.Now().Add(time.Second)); err != nil {
		return 0, 0, err
	}
	since := time.Now()
	if e.end != nil {
		if err := e.end(gone); err != nil {
			return 0, 0, err
		}
	}
	err = w.await(ctx, since.Add(watchFor))
	gap, failed = w.end(since)
	if err != nil || e.end == nil {
		return gap, failed, err
	}
	again, err := gone.start(ctx)
	if err != nil {
		return 0, 0, err
	}
	v.members[gone.number-1] = again
	return gap, failed, again.await()
}

// settle waits until all members have been in the same term for a while, and returns its leader.
func (v *server) settle(ctx context.Context) (leader *process, followers []*process, err error) {
	ctx, cancel := context.WithTimeout(ctx, settleWait)
	defer cancel()
	tick := time.NewTicker(100 * time.Millisecond)
	defer tick.Stop()
	term, since := "", time.Now()
	for {
		leader, followers = nil, nil
		same := true
		for _, p := range v.members {
			now, err := p.termStatus()
			if err != nil {
				return nil, nil, err
			}
			if now.term != term {
				term, since, same = now.term, time.Now(), false
			}
			if now.leads {
				leader = p
			} else {
				followers = append(followers, p)
			}
		}
		if same && leader != nil && len(followers) == len(v.members)-1 && time.Since(since) > steadyFor {
			return leader, followers, nil
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return nil, nil, fmt.Errorf("the members of %s agree on no leader: %w", v.name, ctx.Err())
		}
	}
}

// writing is an open-loop load: writes start at fixed times, whether or not earlier ones have
// finished.
type writing struct {
	stop    context.CancelFunc // starts no more writes
	running sync.WaitGroup

	mu       sync.Mutex
	answered []time.Time
	failed   int
}

func beginWriting(ctx context.Context, conn *grpc.ClientConn) *writing {
	more, stop := context.WithCancel(ctx)
	w := &writing{stop: stop}
	w.running.Go(func() {
		tick := time.NewTicker(writeEvery)
		defer tick.Stop()
		for n := 0; ; n++ {
			select {
			case <-tick.C:
			case <-more.Done():
				return
			}
			w.running.Go(func() {
				ctx, cancel := context.WithTimeout(ctx, answerWait)
				defer cancel()
				_, err := pb.NewKVClient(conn).Put(ctx, &pb.PutRequest{Key: fmt.Appendf(nil, "%s%d", writePrefix, n%keysEach), Value: []byte("written")})
				w.mu.Lock()
				defer w.mu.Unlock()
				if err != nil {
					w.failed++
				} else {
					w.answered = append(w.answered, time.Now())
				}
			})
		}
	})
	return w
}

// await waits until the given time has passed and writes succeed.
func (w *writing) await(ctx context.Context, until time.Time) error {
	ctx, cancel := context.WithTimeout(ctx, settleWait)
	defer cancel()
	tick := time.NewTicker(writeEvery)
	defer tick.Stop()
	for {
		w.mu.Lock()
		n := len(w.answered)
		answers := n > 0 && w.answered[n-1].After(until)
		w.mu.Unlock()
		if answers {
			return nil
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return fmt.Errorf("writes are not answered: %w", ctx.Err())
		}
	}
}

// end stops the load and waits for the last responses. It returns the longest gap between responses
// that ended after since.
func (w *writing) end(since time.Time) (gap time.Duration, failed int) {
	w.stop()
	w.running.Wait()
	for i, at := range w.answered {
		if i > 0 && at.After(since) {
			gap = max(gap, at.Sub(w.answered[i-1]))
		}
	}
	return gap, w.failed
}
