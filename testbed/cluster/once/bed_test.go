package once

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes"

	"github.com/mootkube/moot/testbed/harness"
	"github.com/mootkube/moot/testbed/heartbeat"
)

// pastReplacement is longer than it takes to fence and replace the pods of a lost node.
const pastReplacement = 20 * time.Second

// onceBed is a namespace whose pods log their identities. One goroutine uses it.
type onceBed struct {
	*harness.Space
	log     *identityLog
	faultAt time.Duration // of the last fault, by the clock of the heartbeats
	journal []string      // actions and their times
}

// oncePart is one part of a run-once scenario, with a separate namespace. Every part except the
// last must leave the cluster healthy.
type oncePart struct {
	title string
	try   func(*onceBed, context.Context) error
}

// onceParts runs parts until one fails. No identity may run twice in any of them.
func onceParts(ctx context.Context, b *harness.Bed, parts ...oncePart) error {
	parts = slices.DeleteFunc(parts, func(p oncePart) bool { return !strings.Contains(p.title, b.Options.Only) })
	if len(parts) == 0 {
		return fmt.Errorf("no part has %q in its title", b.Options.Only)
	}
	for _, p := range parts {
		b.Printf("%s:", p.title)
		if err := runPart(ctx, b, p); err != nil {
			return fmt.Errorf("%s: %w", p.title, err)
		}
	}
	return nil
}

func runPart(ctx context.Context, b *harness.Bed, p oncePart) error {
	began := time.Now()
	s, err := b.NewSpace(ctx, "once", b.Nodes[0])
	if err != nil {
		return err
	}
	o := &onceBed{Space: s, log: &identityLog{file: b.Shared(s.Name + ".log"), index: map[heartbeat.Process]int{}}}
	if err := os.WriteFile(o.log.file, nil, 0o644); err != nil {
		return err
	}
	if err = o.waitHealthy(ctx); err == nil {
		err = p.try(o, ctx)
	}
	_, twice := o.log.check()
	if err := errors.Join(err, twice); err != nil {
		return errors.Join(err, o.keepEvidence(ctx))
	}
	b.Printf("  passed in %s; no identity ran twice", harness.Seconds(time.Since(began)))
	return b.Eventually(ctx, "clean up", func(ctx context.Context) error { return s.End(ctx, b.Nodes[0]) })
}

func (o *onceBed) note(format string, args ...any) {
	o.journal = append(o.journal, fmt.Sprintf("%.2f %s ", heartbeat.Now().Seconds(), time.Now().Format("15:04:05.000"))+fmt.Sprintf(format, args...))
}

// call repeats requests to a node's API until they succeed.
func (o *onceBed) call(via, what string, try func(context.Context, kubernetes.Interface) error) harness.Step {
	return func(ctx context.Context) error {
		c, err := o.Client(via)
		if err != nil {
			return err
		}
		return o.Every(ctx, 500*time.Millisecond, what+" on "+via, func(ctx context.Context) error { return try(ctx, c) })
	}
}

// launch creates workloads and waits until their pods run, on the nodes they prefer.
func (o *onceBed) launch(all ...workload) harness.Step { return o.launchVia(o.Nodes[0], all...) }

func (o *onceBed) launchVia(via string, all ...workload) harness.Step {
	var create, wait []harness.Step
	for _, w := range all {
		create = append(create, o.call(via, "create "+w.name, func(ctx context.Context, c kubernetes.Interface) error {
			return w.create(ctx, c, o.Name, filepath.Base(o.log.file))
		}))
		nodes := o.Nodes
		if w.prefers != "" {
			nodes = []string{w.prefers}
		}
		wait = append(wait, o.runOn(nodes, w.identities()...))
	}
	return func(ctx context.Context) error { return harness.InTurn(ctx, slices.Concat(create, wait)...) }
}

// onePerNode returns a StatefulSet without a volume for each node, and their identities.
func (o *onceBed) onePerNode() (sets []workload, identities []string) {
	for _, node := range o.Nodes {
		w := workload{name: "at-" + node, prefers: node}
		sets, identities = append(sets, w), append(identities, w.identities()...)
	}
	return sets, identities
}

// deletePod deletes the pod of a StatefulSet and waits until its successor runs.
func (o *onceBed) deletePod(name string) harness.Step {
	return func(ctx context.Context) error {
		uid := o.log.latest(name, o.Nodes).UID
		err := o.call(o.Nodes[0], "delete "+name, func(ctx context.Context, c kubernetes.Interface) error {
			return c.CoreV1().Pods(o.Name).Delete(ctx, name, metav1.DeleteOptions{})
		})(ctx)
		if err != nil {
			return err
		}
		return o.await(ctx, "a new pod runs", []string{name}, func(id string) bool { return o.log.latest(id, o.Nodes).UID != uid })
	}
}

// moved waits until the identities run on the nodes, and prints how long that took.
func (o *onceBed) moved(nodes []string, identities ...string) harness.Step {
	return func(ctx context.Context) error {
		if err := o.runOn(nodes, identities...)(ctx); err != nil {
			return err
		}
		o.Printf("  %s", o.startedAfter(identities...))
		return nil
	}
}

// event waits until a node has an Event about a pod whose message contains a text.
func (o *onceBed) event(via, pod, reason, text string) harness.Step {
	return o.call(via, "Event "+reason+" of "+pod, func(ctx context.Context, c kubernetes.Interface) error {
		events, err := c.CoreV1().Events(o.Name).List(ctx, metav1.ListOptions{FieldSelector: "involvedObject.name=" + pod})
		if err != nil {
			return err
		}
		var seen []string
		for _, e := range events.Items {
			if e.Reason == reason && strings.Contains(e.Message, text) {
				o.Printf("  Event on %s: %s %s: %s", via, pod, reason, e.Message)
				return nil
			}
			seen = append(seen, e.Reason+": "+e.Message)
		}
		return fmt.Errorf("found only %q", seen)
	})
}

// keepEvidence saves the runs, the faults and the view of each node beside the daemons' logs.
func (o *onceBed) keepEvidence(ctx context.Context) error {
	o.note("failed")
	lines := slices.Clone(o.journal)
	for _, r := range o.log.runs {
		lines = append(lines, r.String())
	}
	timeline := strings.Join(lines, "\n") + "\n"
	if o.Options.Logs == "" {
		o.Printf("%s", timeline)
		return nil
	}
	if err := os.MkdirAll(o.Options.Logs, 0o755); err != nil {
		return err
	}
	o.Printf("logs and statuses are in %s", o.Options.Logs)
	errs := []error{os.WriteFile(filepath.Join(o.Options.Logs, "timeline.txt"), []byte(timeline), 0o600)}
	const script = `exec 2>&1; timeout 10 moot status; timeout 10 moot status -o json; timeout 10 moot conflicts
k() { timeout 10 kubectl ` + harness.OwnAPI + ` -n "$0" "$@"; }
k get nodes,pods,pvc,volumeattachments,events -o wide; k get nodes,pods,volumeattachments -o yaml
tail -n 30 /var/log/pods/*testbed-csi*/*/*.log /var/log/pods/*/etcd/*.log; true`
	for _, node := range o.Nodes {
		out, err := o.On(ctx, node, nil, "sh", "-c", script, o.Name)
		if err != nil {
			out = err.Error()
		}
		errs = append(errs, os.WriteFile(filepath.Join(o.Options.Logs, node+".status"), []byte(out), 0o600))
	}
	return errors.Join(errs...)
}
