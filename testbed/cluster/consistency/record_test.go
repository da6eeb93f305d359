package consistency

import (
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"
	"time"

	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"

	"github.com/mootkube/moot/testbed/harness"
	"github.com/mootkube/moot/testbed/history"
)

// A recorded call is sent once, even if the response asks for a retry.
func TestRecordedOnce(t *testing.T) {
	var requests atomic.Int64
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		requests.Add(1)
		w.Header().Set("Retry-After", "0")
		w.WriteHeader(http.StatusInternalServerError)
	}))
	api, err := kubernetes.NewForConfig(&rest.Config{Host: server.URL, WrapTransport: harness.SendOnce})
	if err != nil {
		t.Fatal(err)
	}
	o := &observers{Space: &harness.Space{Bed: &harness.Bed{}, Name: "test"}, apis: map[string]kubernetes.Interface{"n1": api}, record: recorder{began: time.Now()}}
	c := o.client(counterKind, 0)
	if call := c.create(t.Context(), "n1", "counter-1"); call.Outcome != history.Unknown || requests.Load() != 1 {
		t.Errorf("%s, sent %d times", call, requests.Load())
	}
	server.Close()
	if c.create(t.Context(), "n1", "counter-1"); len(o.record.of(counterKind)) != 1 {
		t.Errorf("recorded %v, want one call: the second was never sent", o.record.of(counterKind))
	}
}
