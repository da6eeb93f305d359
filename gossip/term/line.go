package term

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"slices"

	"github.com/mootkube/moot/gossip/crdt"
)

// maxTerms limits the terms in a [Line]. A follower that shares none of them gets a snapshot.
const maxTerms = 1000

// Start is where a term begins in a history.
type Start struct {
	ID
	First    int64 // first revision of the term
	Previous int64 // last revision that it kept from the previous term
	// Forgot means that the memory-only keys were lost, because all members were down.
	Forgot bool
}

// Line lists the terms of a history, oldest first. It is immutable.
//
// All records of a term come from one leader, in that leader's order. So two histories are equal up
// to their last common term, and within that term up to the point where the shorter one ends.
type Line []Start

// Open returns a copy of l with a new term appended.
func (l Line) Open(s Start) Line {
	keep := l
	if len(keep) >= maxTerms {
		keep = keep[len(keep)-maxTerms+1:]
	}
	return append(append(make(Line, 0, len(keep)+1), keep...), s)
}

// Last returns the newest term, zero for an empty line.
func (l Line) Last() ID {
	if len(l) == 0 {
		return ID{}
	}
	return l[len(l)-1].ID
}

// UpTo returns the terms that have begun by a revision.
func (l Line) UpTo(revision int64) Line {
	n := len(l)
	for n > 0 && l[n-1].First > revision {
		n--
	}
	return l[:n:n]
}

// Fork returns the last revision that two histories have in common. aLast and bLast are their
// newest revisions. It returns false if they share no term.
func Fork(a Line, aLast int64, b Line, bLast int64) (revision int64, ok bool) {
	for i, s := range slices.Backward(a) {
		for j, t := range slices.Backward(b) {
			if s.ID == t.ID && s.First == t.First {
				return min(a.end(i, aLast), b.end(j, bLast)), true
			}
		}
	}
	return 0, false
}

// end returns the last revision of term i in a history whose newest revision is last.
func (l Line) end(i int, last int64) int64 {
	if i+1 < len(l) {
		return min(last, l[i+1].Previous)
	}
	return last
}

// TookOver reports whether history a contains the last term of b and a later term. If so, the
// leader of b's term has been replaced.
func TookOver(a, b Line) bool {
	if len(b) == 0 {
		return false
	}
	last := b[len(b)-1]
	for i, s := range a {
		if s.ID == last.ID && s.First == last.First {
			return i+1 < len(a)
		}
	}
	return false
}

// Contains reports whether a revision belongs to this history, whose newest revision is last. It does
// if the leader of its term issued it before the next term took over.
func (l Line) Contains(revision, last int64) bool {
	at := l.UpTo(revision)
	i := len(at) - 1
	return i >= 0 && crdt.Revision(revision).Node() == l[i].Leader && revision <= l.end(i, last)
}

// Forgot reports whether the memory-only keys were lost in a term that began after revision.
func (l Line) Forgot(revision int64) bool {
	for i := len(l) - 1; i >= 0 && l[i].First > revision; i-- {
		if l[i].Forgot {
			return true
		}
	}
	return false
}

// Append appends the encoding of the line to b.
func (l Line) Append(b []byte) []byte {
	b = binary.AppendUvarint(b, uint64(len(l)))
	for _, s := range l {
		b = binary.AppendUvarint(b, s.Number)
		b = binary.AppendUvarint(b, uint64(s.Leader))
		b = binary.AppendUvarint(b, uint64(s.First))
		b = binary.AppendUvarint(b, uint64(s.Previous))
		flags := uint64(0)
		if s.Forgot {
			flags = 1
		}
		b = binary.AppendUvarint(b, flags)
	}
	return b
}

// ErrMalformed reports bytes that are not a valid [Line].
var ErrMalformed = errors.New("malformed list of terms")

// DecodeLine decodes the output of [Line.Append], which must fill all of b.
func DecodeLine(b []byte) (Line, error) {
	number := func(limit uint64) uint64 {
		u, n := binary.Uvarint(b)
		if n <= 0 || u > limit {
			b = nil
			return math.MaxUint64
		}
		b = b[n:]
		return u
	}
	n := number(maxTerms)
	if n == math.MaxUint64 {
		return nil, fmt.Errorf("decode line: %w: number of terms", ErrMalformed)
	}
	l := make(Line, 0, min(n, 16))
	for range n {
		s := Start{
			ID:    ID{Number: number(math.MaxUint64 - 1), Leader: crdt.NodeNumber(number(math.MaxUint16))},
			First: int64(number(math.MaxInt64)), Previous: int64(number(math.MaxInt64)),
		}
		flags := number(math.MaxUint64 - 1)
		if b == nil {
			return nil, fmt.Errorf("decode line: %w: invalid number", ErrMalformed)
		}
		s.Forgot = flags&1 != 0
		l = append(l, s)
	}
	if len(b) > 0 {
		return nil, fmt.Errorf("decode line: %w: bytes after the end", ErrMalformed)
	}
	return l, l.valid()
}

func (l Line) valid() error {
	for i, s := range l {
		switch {
		case s.IsZero() || s.First <= 0 || s.Previous < 0 || s.Previous >= s.First:
			return fmt.Errorf("validate line: %w: term %s begins at %d after %d", ErrMalformed, s.ID, s.First, s.Previous)
		case i > 0 && (s.First <= l[i-1].First || s.Compare(l[i-1].ID) <= 0):
			return fmt.Errorf("validate line: %w: term %s comes after %s", ErrMalformed, s.ID, l[i-1].ID)
		}
	}
	return nil
}
