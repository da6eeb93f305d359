// Package monitor publishes a node's health: as metrics on the API server's /metrics, and as a
// condition of its Node. It also runs the checks periodically, which logs their changes.
//
// [Run] starts no goroutines. A scrape reads the status in the API server's goroutine.
package monitor

import (
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes"
	"k8s.io/component-base/metrics/legacyregistry"

	"github.com/mootkube/moot/gossip/wake"
	"github.com/mootkube/moot/node/control"
	"github.com/mootkube/moot/node/health"
)

const (
	// The checks run every checkEvery, and after a change of the members, but at most once a second.
	checkEvery = 10 * time.Second
	// compareEvery is how often the Node is read. It may have been created again, or merged.
	compareEvery = 5 * time.Minute
	// answerWithin limits the requests to the API and to the store.
	answerWithin = 5 * time.Second
)

// Config configures [Run].
type Config struct {
	Node    string
	Client  kubernetes.Interface
	Changed <-chan struct{} // signals a change of the members
	// Other returns a client of another member's API, for when this node's disk takes no writes.
	Other func() (kubernetes.Interface, error)
	// Check runs the checks. Status also reads the store, and is used only for scrapes.
	Check, Status func(context.Context) control.Status
	Writes        *Writes
	Log           *slog.Logger
}

// Run blocks until ctx ends. Only one may run in a process.
func Run(ctx context.Context, cfg Config) error {
	metrics := newCollector(cfg.Writes, func() control.Status {
		ctx, cancel := context.WithTimeout(ctx, answerWithin)
		defer cancel()
		return cfg.Status(ctx)
	})
	if err := legacyregistry.Registerer().Register(metrics); err != nil {
		return fmt.Errorf("register metrics: %w", err)
	}
	defer legacyregistry.Registerer().Unregister(metrics)
	var published []string
	var compared time.Time
	for wake.Sleep(ctx, time.Second) {
		s := cfg.Check(ctx)
		if own := ownProblems(s.Conditions); s.Health != health.Starting && (!slices.Equal(own, published) || time.Since(compared) > compareEvery) {
			compared = time.Time{} // a write that fails may still have been applied
			if err := cfg.report(ctx, s.Conditions); err == nil {
				published, compared = own, time.Now()
			} else if !apierrors.IsNotFound(err) && ctx.Err() == nil {
				cfg.Log.Info("cannot update the Node's condition "+health.NodeCondition+"; retrying", "err", err)
			}
		}
		select {
		case <-ctx.Done():
		case <-cfg.Changed:
		case <-time.After(checkEvery):
		}
	}
	return nil
}

// report writes the Node's condition, through another member if this one cannot write.
func (cfg Config) report(ctx context.Context, all []health.Condition) (err error) {
	client := cfg.Client
	if slices.ContainsFunc(all, func(c health.Condition) bool { return c.Code == health.DiskFull || c.Code == health.DiskStalled }) {
		if client, err = cfg.Other(); err != nil {
			return err
		}
	}
	return publish(ctx, client, cfg.Node, nodeCondition(all))
}

// ownProblems identifies the node's own problems. Their messages change more often, for example
// with a disk's free space, and each update of the Node is replicated.
func ownProblems(all []health.Condition) (own []string) {
	for _, c := range all {
		if c.Local() {
			own = append(own, string(c.Code)+" "+c.Subject)
		}
	}
	return own
}

// nodeCondition sums up the node's own problems. It leaves out those with other members, which every
// node of a large cluster would write at once.
func nodeCondition(all []health.Condition) corev1.NodeCondition {
	own := slices.DeleteFunc(slices.Clone(all), func(c health.Condition) bool { return !c.Local() })
	if len(own) == 0 {
		return corev1.NodeCondition{Type: health.NodeCondition, Status: corev1.ConditionTrue, Reason: "Healthy", Message: "moot finds no problem on this node"}
	}
	var messages []string
	for _, c := range own {
		messages = append(messages, c.Message)
	}
	return corev1.NodeCondition{Type: health.NodeCondition, Status: corev1.ConditionFalse, Reason: string(own[0].Code), Message: strings.Join(messages, "\n")}
}

// publish writes a condition, unless the Node has it already.
func publish(ctx context.Context, client kubernetes.Interface, name string, want corev1.NodeCondition) error {
	ctx, cancel := context.WithTimeout(ctx, answerWithin)
	defer cancel()
	node, err := client.CoreV1().Nodes().Get(ctx, name, metav1.GetOptions{})
	if err != nil {
		return err
	}
	want.LastHeartbeatTime, want.LastTransitionTime = metav1.Now(), metav1.Now()
	for _, have := range node.Status.Conditions {
		switch {
		case have.Type != want.Type || have.Status != want.Status:
		case have.Reason == want.Reason && have.Message == want.Message:
			return nil
		default:
			want.LastTransitionTime = have.LastTransitionTime
		}
	}
	condition, err := json.Marshal(want)
	if err == nil {
		_, err = client.CoreV1().Nodes().PatchStatus(ctx, name, fmt.Appendf(nil, `{"status":{"conditions":[%s]}}`, condition))
	}
	return err
}
