package crdt

import "fmt"

// Origin is a random number that identifies one incarnation of one node's data. A restored or
// copied data directory gets a new origin. Zero is not a valid origin.
type Origin uint64

// String returns the origin as 16 hexadecimal digits.
func (o Origin) String() string { return fmt.Sprintf("%016x", uint64(o)) }

// Dot identifies one change by its origin and sequence number. The zero Dot means no change.
// Sequence numbers increase per origin and may have gaps.
type Dot struct {
	Origin Origin
	Seq    uint64
}

// IsZero reports whether d is the zero Dot.
func (d Dot) IsZero() bool { return d == Dot{} }

// String returns the dot as origin.seq.
func (d Dot) String() string { return fmt.Sprintf("%s.%d", d.Origin, d.Seq) }

func (d Dot) valid() error {
	if (d.Origin == 0) != (d.Seq == 0) {
		return fmt.Errorf("dot %s lacks an origin or a sequence number", d)
	}
	return nil
}
