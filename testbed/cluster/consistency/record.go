package consistency

import (
	"context"
	"errors"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/mootkube/moot/testbed/history"
)

// callTimeout is how long a client waits for an answer.
const callTimeout = 5 * time.Second

// recorder records the calls of many clients against one clock.
type recorder struct {
	began time.Time
	mu    sync.Mutex
	calls []history.Call
}

// do sends a request and records it with its result, unless it was never sent. The request function
// returns the object in the response and its value.
func (r *recorder) do(ctx context.Context, c history.Call, request func(context.Context) (metav1.Object, string, error)) history.Call {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	c.Start = time.Since(r.began)
	object, value, err := request(ctx)
	c.End = time.Since(r.began)
	c.Outcome = outcomeOf(err)
	if c.Outcome == history.OK && c.Op != history.Delete {
		c.Version = versionOf(object.GetResourceVersion())
	}
	if c.Outcome == history.OK && c.Op == history.Get {
		c.Value = value
	}
	if failed, ok := errors.AsType[*net.OpError](err); ok && failed.Op == "dial" {
		return c
	}
	r.add(c)
	return c
}

func (r *recorder) add(c history.Call) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.calls = append(r.calls, c)
}

// of returns the calls to objects of the given kinds.
func (r *recorder) of(kinds ...string) []history.Call {
	r.mu.Lock()
	defer r.mu.Unlock()
	var out []history.Call
	for _, c := range r.calls {
		if kind, _, _ := strings.Cut(c.Key, "-"); slices.Contains(kinds, kind) {
			out = append(out, c)
		}
	}
	return out
}

func outcomeOf(err error) history.Outcome {
	switch {
	case err == nil:
		return history.OK
	case apierrors.IsConflict(err), apierrors.IsAlreadyExists(err), apierrors.IsNotFound(err):
		return history.Rejected
	}
	return history.Unknown
}

// versionOf parses a resourceVersion. It returns 0, which no object has, for an invalid one.
func versionOf(s string) uint64 {
	v, _ := strconv.ParseUint(s, 10, 64)
	return v
}
