package crdt

import (
	"encoding/binary"
	"maps"
	"slices"
	"strconv"
)

// steps records how much each origin has increased metadata.generation in one incarnation. The
// generation is the sum. Nil means that all increments came from the origin that created the
// object.
//
// A join of two changed specs therefore has a higher generation than either side, in any merge
// order. No controller has observed that generation yet.
type steps map[Origin]int64

// raise returns the steps after origin has increased the generation by step, to now. creator is the
// origin that created the object.
func (s steps) raise(creator, origin Origin, step, now int64) steps {
	if step == 0 || s == nil && origin == creator {
		return s
	}
	out := steps{creator: now - step}
	if s != nil {
		out = maps.Clone(s)
	}
	out[origin] += step
	return out.normal(creator)
}

// normal drops zero entries from s. It returns nil if only the creator's entry is left.
func (s steps) normal(creator Origin) steps {
	maps.DeleteFunc(s, func(_ Origin, step int64) bool { return step == 0 })
	if _, own := s[creator]; len(s) == 0 || len(s) == 1 && own {
		return nil
	}
	return s
}

// of returns s with the nil shorthand expanded. n is the object's value.
func (s steps) of(creator Origin, n *node) steps {
	if s != nil {
		return s
	}
	return steps{creator: n.at("metadata", "generation").integer()}
}

// joinSteps takes each origin's total from the side that has seen more changes of that origin.
func joinSteps(a, b steps, seenA, seenB Vector) steps {
	out := steps{}
	for _, side := range []steps{a, b} {
		for o := range side {
			from := a
			if seenB[o] > seenA[o] {
				from = b
			}
			if from[o] != 0 {
				out[o] = from[o]
			}
		}
	}
	return out
}

// set writes the sum into metadata.generation of n and returns the normalized steps.
func (s steps) set(creator Origin, n *node) steps {
	var sum int64
	for _, step := range s {
		sum += step
	}
	meta := n.get("metadata")
	if meta != nil && meta.kind == object {
		if sum > 0 {
			meta.set("generation", &node{kind: scalar, raw: strconv.AppendInt(nil, sum, 10)})
		} else {
			meta.set("generation", nil)
		}
	}
	return s.normal(creator)
}

func (s steps) append(b []byte) []byte {
	b = binary.AppendUvarint(b, uint64(len(s)))
	for _, o := range slices.Sorted(maps.Keys(s)) {
		b = binary.BigEndian.AppendUint64(b, uint64(o))
		b = binary.AppendVarint(b, s[o])
	}
	return b
}

func (r *reader) steps() steps {
	n := r.count(9)
	s := make(steps, n)
	last := Origin(0)
	for range n {
		o := Origin(r.uint64())
		step, size := binary.Varint(r.b)
		if r.err != nil || size <= 0 || o <= last {
			r.fail("invalid generation steps")
			return nil
		}
		r.b = r.b[size:]
		last, s[o] = o, step
	}
	return s
}
