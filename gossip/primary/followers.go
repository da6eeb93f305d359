package primary

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"github.com/mootkube/moot/gossip/wire"
)

// follower is the leader's end of a member's stream.
type follower struct {
	hello
	stream  *stream
	answers chan answer // closed when the stream has ended
}

// serve reads a member's stream until it ends.
func (l *leader) serve(h hello, s *stream) {
	f := &follower{hello: h, stream: s, answers: make(chan answer, 1)}
	l.mu.Lock()
	before := l.followers[h.ID]
	l.followers[h.ID] = f
	l.mu.Unlock()
	if before != nil {
		before.stream.close()
	}
	l.wake.Fire()
	defer close(f.answers)
	defer l.drop(f)
	for {
		var reply answer
		kind, err := s.receive(&reply)
		if kind == msgHurry {
			l.hurried.Store(true)
			l.wake.Fire()
			continue
		}
		if err != nil || kind != msgAnswer || reply.ID != h.ID {
			return
		}
		select {
		case f.answers <- reply:
		default:
			return // an unrequested answer
		}
	}
}

func (l *leader) drop(f *follower) {
	l.mu.Lock()
	if l.followers[f.ID] == f {
		delete(l.followers, f.ID)
	}
	l.mu.Unlock()
	l.wake.Fire()
}

// roster is the input of a ballot, apart from the members' answers.
type roster struct {
	followers  []*follower // sorted by name; empty unless this node is among them
	registered []Member
	witness    string
	upgraded   bool
}

func (r roster) equal(other roster) bool {
	return slices.Equal(r.followers, other.followers) && slices.Equal(r.registered, other.registered) &&
		r.witness == other.witness && r.upgraded == other.upgraded
}

func (l *leader) roster() roster {
	a := l.agent
	a.mu.Lock()
	r := roster{registered: a.registered, witness: a.witnessID, upgraded: a.upgraded}
	a.mu.Unlock()
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.followers[a.cfg.Self.ID] == nil {
		return r
	}
	for _, m := range r.registered {
		if f := l.followers[m.ID]; f != nil {
			r.followers = append(r.followers, f)
		}
	}
	slices.SortFunc(r.followers, func(a, b *follower) int { return cmp.Compare(a.Name, b.Name) })
	return r
}

// ask sends each follower its request and waits for all answers. It drops followers that do not
// answer.
func (l *leader) ask(ctx context.Context, followers []*follower, kind wire.Kind, requestFor func(i int) request) ([]answer, error) {
	ctx, cancel := context.WithTimeout(ctx, answerTimeout)
	defer cancel()
	answers, errs := make([]answer, len(followers)), make([]error, len(followers))
	var group sync.WaitGroup
	for i, f := range followers {
		group.Go(func() {
			ok := false
			if f.stream.send(kind, requestFor(i)) == nil {
				select {
				case answers[i], ok = <-f.answers:
				case <-ctx.Done():
				}
			}
			if !ok {
				errs[i] = fmt.Errorf("%s does not answer", f.Name)
				l.drop(f)
				f.stream.close()
			}
		})
	}
	group.Wait()
	return answers, errors.Join(errs...)
}

// askAll is ask with the same request for all.
func (l *leader) askAll(ctx context.Context, followers []*follower, kind wire.Kind, r request) ([]answer, error) {
	return l.ask(ctx, followers, kind, func(int) request { return r })
}

func reportsOf(answers []answer) []Report {
	reports := make([]Report, len(answers))
	for i := range answers {
		reports[i] = answers[i].Report
	}
	return reports
}
