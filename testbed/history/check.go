package history

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"time"

	"github.com/anishathalye/porcupine"
)

// Linearizable is the rule that CheckObjects checks.
const Linearizable = "not linearizable"

// model is an object for porcupine. Each operation's input is a Call with its result.
var model = porcupine.Model{
	Init:              func() any { return object{} },
	Step:              func(state, input, _ any) (bool, any) { return state.(object).step(input.(Call)) },
	DescribeOperation: func(input, _ any) string { return input.(Call).String() },
	DescribeState:     func(state any) string { return state.(object).String() },
}

type drawing struct{ info porcupine.LinearizationInfo }

// Draw writes an HTML page that shows the object's calls and the orders that
// were tried. Only violations of CheckObjects can be drawn.
func (v Violation) Draw(w io.Writer) error {
	if v.drawing == nil {
		return errors.New("draw violation: there are no calls to show")
	}
	return porcupine.Visualize(model, v.drawing.info, w)
}

// CheckObjects searches for an order of the calls to each object that explains all their results.
// It takes at most limit in total, and a tenth of that per object. Objects that time out are listed
// as undecided; they may or may not be correct. An object should have a few hundred calls, from few
// concurrent clients.
func CheckObjects(calls []Call, limit time.Duration) (violations []Violation, undecided []string) {
	byKey := map[string][]Call{}
	for _, c := range calls {
		if c.Op == Get && c.Outcome == Unknown {
			continue // carries no information
		}
		byKey[c.Key] = append(byKey[c.Key], c)
	}
	end := time.Now().Add(limit)
	for _, key := range slices.Sorted(maps.Keys(byKey)) {
		left := min(time.Until(end), limit/10)
		if left <= 0 {
			undecided = append(undecided, key)
			continue
		}
		ops := operations(byKey[key])
		switch result, info := porcupine.CheckOperationsVerbose(model, ops, left); result {
		case porcupine.Unknown:
			undecided = append(undecided, key)
		case porcupine.Illegal:
			violations = append(violations, Violation{Rule: Linearizable, Key: key, Text: explain(ops, info), drawing: &drawing{info}})
		}
	}
	return violations, undecided
}

// operations assigns a separate client ID to each call without a response, because its real client
// continues while the call is open.
func operations(calls []Call) []porcupine.Operation {
	var last time.Duration
	clients := 0
	for _, c := range calls {
		last = max(last, c.Start, c.End)
		clients = max(clients, c.Client+1)
	}
	ops := make([]porcupine.Operation, 0, len(calls)+1)
	for _, c := range calls {
		op := porcupine.Operation{ClientId: c.Client, Input: c, Call: int64(c.Start), Return: int64(c.End)}
		if c.Outcome == Unknown {
			op.ClientId, op.Return = clients, int64(last)+3
			clients++
		}
		ops = append(ops, op)
	}
	return append(ops, porcupine.Operation{ClientId: clients, Input: Call{Op: end}, Call: int64(last) + 1, Return: int64(last) + 2})
}

// explain names the call at which the longest order found ends.
func explain(ops []porcupine.Operation, info porcupine.LinearizationInfo) string {
	// Break ties deterministically.
	longest := slices.MinFunc(append(info.PartialLinearizations()[0], nil), func(a, b []int) int {
		return cmp.Or(cmp.Compare(len(b), len(a)), slices.Compare(a, b))
	})
	state, placed := object{}, map[int]bool{}
	for _, i := range longest {
		_, state = state.step(ops[i].Input.(Call))
		placed[i] = true
	}
	var left []Call
	for i, op := range ops {
		if c := op.Input.(Call); !placed[i] && c.Op != end && c.Outcome != Unknown {
			left = append(left, c)
		}
	}
	if len(left) == 0 {
		return "no order of its calls explains their results"
	}
	next := slices.MinFunc(left, func(a, b Call) int { return cmp.Compare(a.End, b.End) })
	return fmt.Sprintf("%s; but the object was %s", next, state)
}
