package consistency

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/mootkube/moot/testbed/harness"
	"github.com/mootkube/moot/testbed/history"
)

const (
	// checkLimit is how long the check of one kind of objects may take.
	checkLimit = 2 * time.Minute
	// lastObject is created after all others, so a watch that has delivered it is complete.
	lastObject = "last"
	// listedAgain is reported when a node refuses a resourceVersion although no daemon was down.
	listedAgain = "watch refused, the client has to list again"
)

// errInconsistent is returned by check for responses that a single etcd could not have given.
var errInconsistent = errors.New("not as consistent as one etcd")

// check prints the observers' activity and the responses that a single etcd could not have given.
// Call it after run has ended and the cluster has recovered.
func (o *observers) check(ctx context.Context) error {
	watched := time.Since(o.record.began)
	if err := o.finish(ctx); err != nil {
		return err
	}
	last, err := o.readAll(ctx)
	if err != nil {
		return err
	}
	if err := o.End(ctx, o.Nodes[0]); err != nil {
		return err
	}
	o.Printf("clients on %d nodes for %s, seed %d:", len(o.Nodes), harness.Seconds(watched), o.seed)
	bad := 0
	for _, kind := range []string{counterKind, movingKind, nameKind, leaseKind} {
		n, err := o.checkKind(kind, last)
		if err != nil {
			return err
		}
		bad += n
	}
	n, err := o.checkWatches()
	if err != nil {
		return err
	}
	if bad += n; bad > 0 {
		return errors.Join(fmt.Errorf("%w: %d findings", errInconsistent, bad), o.keepCalls())
	}
	return nil
}

// keepCalls writes all calls beside the daemons' logs, if those are kept.
func (o *observers) keepCalls() error {
	if o.Options.Logs == "" {
		return nil
	}
	data, err := json.Marshal(o.record.calls)
	if err != nil {
		return fmt.Errorf("keep the calls: %w", err)
	}
	return os.WriteFile(filepath.Join(o.Options.Logs, "calls-"+o.Name+".json"), data, 0o600)
}

// checkKind prints and counts the violations for one kind of object, and the objects whose check
// was inconclusive.
func (o *observers) checkKind(kind string, last map[string]int) (int, error) {
	calls := o.record.of(kind)
	if !slices.ContainsFunc(calls, func(c history.Call) bool { return c.Op != history.Get && c.Outcome == history.OK }) {
		return 0, fmt.Errorf("no write to a %s succeeded: there is nothing to check", kind)
	}
	violations, undecided := history.CheckObjects(calls, checkLimit)
	switch kind {
	case counterKind, movingKind:
		violations = append(violations, history.CheckCounters(calls, last)...)
	case leaseKind:
		violations = append(violations, history.CheckLeases(calls, leaseDeadline)...)
	}
	o.Printf("  %-8s %s", kind, tally(calls))
	if len(undecided) > 0 {
		o.Printf("    %d undecided, because the check took too long: %s", len(undecided), strings.Join(undecided, " "))
	}
	return len(violations) + len(undecided), o.report(violations)
}

// finish creates the last object and waits, up to [Options.Patience], until the followers have seen
// it.
func (o *observers) finish(ctx context.Context) error {
	maker := o.client(lastObject, 0)
	if err := o.Eventually(ctx, "create the last object", func(ctx context.Context) error {
		maker.create(ctx, o.Nodes[0], lastObject)
		if maker.get(ctx, o.Nodes[0], lastObject).Outcome != history.OK {
			return errors.New("it is not there")
		}
		return nil
	}); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, o.Options.Patience)
	defer cancel()
	var g errgroup.Group
	for _, f := range o.followers {
		g.Go(func() error { f.follow(ctx, lastObject); return nil })
	}
	return g.Wait()
}

// readAll reads all counters and names on every node, and returns the first node's numbers.
func (o *observers) readAll(ctx context.Context) (last map[string]int, err error) {
	keys := map[string]bool{}
	for _, kind := range []string{counterKind, movingKind, nameKind} {
		for _, c := range o.record.of(kind) {
			keys[c.Key] = true
		}
	}
	for i, node := range o.Nodes {
		read := map[string]history.Call{}
		if err := o.Eventually(ctx, "a list on "+node, func(ctx context.Context) error {
			start := time.Since(o.record.began)
			all, err := o.apis[node].CoreV1().ConfigMaps(o.Name).List(ctx, metav1.ListOptions{})
			for key := range keys {
				read[key] = history.Call{Client: i, Node: node, Key: key, Op: history.Get, Start: start, End: time.Since(o.record.began), Outcome: history.Rejected}
			}
			if err != nil {
				return err
			}
			for _, m := range all.Items {
				if c, ok := read[m.Name]; ok {
					c.Outcome, c.Value, c.Version = history.OK, m.Data[valueField], versionOf(m.ResourceVersion)
					read[m.Name] = c
				}
			}
			return nil
		}); err != nil {
			return nil, err
		}
		if last == nil {
			last = map[string]int{}
			for key, c := range read {
				last[key] = numberOf(c.Value)
			}
		}
		for _, c := range read {
			o.record.add(c)
		}
	}
	return last, nil
}

// checkWatches prints and counts the violations in the followers' watch events.
func (o *observers) checkWatches() (int, error) {
	var watches []history.Watch
	var violations []history.Violation
	events, refused := 0, 0
	for _, f := range o.followers {
		if len(f.watches) > 0 {
			f.watches[len(f.watches)-1].Complete = true
		}
		watches = append(watches, f.watches...)
		refused += f.refused
	}
	for _, w := range watches {
		events += len(w.Events)
	}
	writes := o.record.of(counterKind, movingKind, nameKind, lastObject)
	violations = history.CheckWatches(watches, writes)
	o.Printf("  %-8s %d clients received %d events, and had to list again %d times", "watch", len(o.followers), events, refused)
	if refused > 0 && !o.power.EverDown() {
		violations = append(violations, history.Violation{Rule: listedAgain, Key: "configmaps", Text: fmt.Sprintf("%d times", refused)})
	}
	return len(violations), o.report(violations)
}

// tally counts calls by their outcome.
func tally(calls []history.Call) string {
	objects, outcomes := map[string]bool{}, map[history.Outcome]int{}
	for _, c := range calls {
		objects[c.Key] = true
		outcomes[c.Outcome]++
	}
	return fmt.Sprintf("%d calls to %d objects: %d succeeded, %d rejected, %d unknown",
		len(calls), len(objects), outcomes[history.OK], outcomes[history.Rejected], outcomes[history.Unknown])
}

// report prints how often each rule was violated, and prints and visualizes the first case.
func (o *observers) report(violations []history.Violation) error {
	var rules []string
	first, count := map[string]history.Violation{}, map[string]int{}
	for _, v := range violations {
		if count[v.Rule]++; count[v.Rule] == 1 {
			rules = append(rules, v.Rule)
			first[v.Rule] = v
		}
	}
	for _, rule := range rules {
		o.Printf("    %d × %s, first %s: %s", count[rule], rule, first[rule].Key, first[rule].Text)
		if rule != history.Linearizable {
			continue
		}
		file, err := o.draw(first[rule])
		if err != nil {
			return err
		}
		o.Printf("      all calls to it: %s", file)
	}
	return nil
}

// draw writes a visualization next to the daemons' logs, or else to the temporary directory.
func (o *observers) draw(v history.Violation) (string, error) {
	if o.Options.Logs != "" {
		if err := os.MkdirAll(o.Options.Logs, 0o755); err != nil {
			return "", fmt.Errorf("draw %s: %w", v.Key, err)
		}
	}
	f, err := os.CreateTemp(o.Options.Logs, "moot-history-"+v.Key+"-*.html")
	if err != nil {
		return "", fmt.Errorf("draw %s: %w", v.Key, err)
	}
	return f.Name(), errors.Join(v.Draw(f), f.Close())
}
