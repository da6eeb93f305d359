package model

import "slices"

const maxWrites = 4

// entry is a write in a log. It encodes the write's term and number, whether it arrived through a
// merge, and whether it lost in that merge. Terms begin at 1, so the zero value means no entry.
type entry uint8

const (
	lostFlag entry = 1 << iota
	mergedFlag
)

func newEntry(term uint8, write int, flags entry) entry {
	return entry(term)<<4 | entry(write)<<2 | flags
}

func (e entry) term() uint8  { return uint8(e >> 4) }
func (e entry) write() int   { return int(e >> 2 & 3) }
func (e entry) lost() bool   { return e&lostFlag != 0 }
func (e entry) merged() bool { return e&mergedFlag != 0 }

// log is a node's log, oldest entry first. terms lists the terms that it took over and the terms
// that this node has promised.
type log struct {
	entries [maxWrites]entry
	terms   termSet
}

func (l *log) len() int {
	n := 0
	for n < maxWrites && l.entries[n] != 0 {
		n++
	}
	return n
}

func (l *log) add(e entry) { l.entries[l.len()] = e }

// writes returns the numbers of the writes in the log.
func (l *log) writes() set {
	var all set
	for _, e := range l.entries[:l.len()] {
		all = all.with(e.write())
	}
	return all
}

// writtenIn returns the terms of the entries.
func (l *log) writtenIn() termSet {
	var all termSet
	for _, e := range l.entries {
		all = all.with(e.term())
	}
	return all
}

func (l *log) renumberTerms(number *[maxTerms]uint8) {
	l.terms = l.terms.renumber(number)
	for i, e := range l.entries {
		l.entries[i] = newEntry(number[e.term()], e.write(), e&(lostFlag|mergedFlag))
	}
}

// current returns the write that produced the object's current version, or 0.
func (l *log) current() entry {
	var last entry
	for _, e := range l.entries {
		if e != 0 && !e.lost() {
			last = e
		}
	}
	return last
}

// ordered reports whether the log has write a, and write b after it.
func (l *log) ordered(a, b int) bool {
	seen := false
	for _, e := range l.entries[:l.len()] {
		if e.write() == b {
			return seen
		}
		seen = seen || e.write() == a
	}
	return false
}

// beginsWith reports whether other is a prefix of the log.
func (l *log) beginsWith(other *log) bool {
	n := other.len()
	return slices.Equal(l.entries[:n], other.entries[:n])
}

// seemsToHave is the faulty comparison of logs that is used without the TakeoverRevision rule: e
// counts as included if its term is listed and the next term begins after it. Writes are numbered
// in time order, like revisions.
func (l *log) seemsToHave(e entry) bool {
	for _, next := range l.entries[:l.len()] {
		if next.term() > e.term() && !next.merged() {
			return l.terms.has(e.term()) && next.write() > e.write()
		}
	}
	return false
}

func (l *log) has(e entry) bool { return slices.Contains(l.entries[:], e) }
