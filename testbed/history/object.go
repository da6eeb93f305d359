package history

import "fmt"

// end is a call that the check adds after all responses. Calls with an unknown outcome and no
// visible effect are ordered after it.
const end Op = "end"

// object is the state of one object in the model.
type object struct {
	exists bool
	value  string
	// version is the last resourceVersion returned to a client. If known is set, it is the object's
	// version; otherwise the object has a higher one.
	version uint64
	known   bool
	ended   bool
}

// step applies a call, and reports whether its result fits the state.
func (o object) step(c Call) (bool, object) {
	if c.Op == end {
		o.ended = true
		return true, o
	}
	if c.Op == Get {
		return o.read(c)
	}
	next, allowed := o.write(c)
	switch {
	case c.Outcome == Rejected:
		return !allowed, o
	case c.Outcome == Unknown && o.ended:
		return true, o
	case c.Outcome == Unknown || c.Op == Delete:
		return allowed, next
	}
	next.version, next.known = c.Version, true
	return allowed && c.Version > o.version, next
}

func (o object) read(c Call) (bool, object) {
	if c.Outcome == Rejected || !o.exists {
		return c.Outcome == Rejected && !o.exists, o
	}
	fits := c.Value == o.value && (c.Version == o.version && o.known || c.Version > o.version && !o.known)
	o.version, o.known = c.Version, true
	return fits, o
}

// write returns the state after an applied write whose version is still unknown, and whether the
// previous state allows the write.
func (o object) write(c Call) (next object, allowed bool) {
	next = object{exists: c.Op != Delete, version: o.version, ended: o.ended}
	if next.exists {
		next.value = c.Value
	}
	if c.Op == Create {
		return next, !o.exists
	}
	return next, o.exists && o.known && o.version == c.Base
}

func (o object) String() string {
	switch {
	case !o.exists:
		return "absent"
	case !o.known:
		return fmt.Sprintf("%q, a version after %d", o.value, o.version)
	}
	return fmt.Sprintf("%q, version %d", o.value, o.version)
}
