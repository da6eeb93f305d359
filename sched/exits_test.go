package sched

import "testing"

// No upstream code is on this stack, so the call exits the process.
func TestOtherExitsAreForwarded(t *testing.T) {
	var code int
	e := &Exits{next: func(c int) { code = c }}
	e.exit(3)
	if code != 3 {
		t.Errorf("the process was asked to exit with %d", code)
	}
}
