package failure

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	batchv1 "k8s.io/api/batch/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/mootkube/moot/testbed/harness"
)

// majority is the workload that runs while most nodes fail.
type majority struct {
	*harness.Space
	apps []string // Deployments
	last string   // the node that stays
}

// Majority crashes all nodes except last at once, as in the README. The last node must serve
// kubectl and run all Deployments, including those whose only pod was elsewhere. A Job's pods must
// not start twice. Then all nodes return. The Deployments must be complete in the time given by
// within. That is far longer than promised, because the host may be busy; the measured time is
// printed.
func Majority(ctx context.Context, b *harness.Bed, last string, within time.Duration) error {
	m, err := fill(ctx, b, "majority", last)
	if err != nil {
		return err
	}
	job, err := m.Pods(ctx, last, "job")
	if err != nil {
		return err
	}
	rest := b.Others(last)
	began := time.Now()
	if err := b.Crash(ctx, rest...); err != nil {
		return err
	}
	if err := m.lastRunsAll(ctx, rest, began, within); err != nil {
		return err
	}
	if err := m.jobWaits(ctx, job); err != nil {
		return err
	}
	began = time.Now()
	if err := b.Start(ctx, rest...); err != nil {
		return err
	}
	if err := b.WaitConverged(ctx); err != nil {
		return err
	}
	if err := m.complete(ctx, b.Nodes); err != nil {
		return err
	}
	// The first nodes that are back may replace the pods of a slower one.
	if err := m.jobRuns(ctx, b.Nodes); err != nil {
		return err
	}
	if err := b.NodesOpen(ctx, last); err != nil {
		return err
	}
	b.Printf("%s started again: all ready, Deployments complete, after %s", strings.Join(rest, ", "), harness.Seconds(time.Since(began)))
	return m.End(ctx, last)
}

// fill deploys an app with a pod for each node, apps with a single pod on every
// node, and a Job spread over them.
func fill(ctx context.Context, b *harness.Bed, name, last string) (*majority, error) {
	s, err := b.NewSpace(ctx, name, last)
	if err != nil {
		return nil, err
	}
	m := &majority{Space: s, last: last, apps: []string{"web"}}
	if err := s.Deploy(ctx, last, "web", int32(len(b.Nodes))); err != nil {
		return nil, err
	}
	for _, node := range b.Nodes {
		// The pod starts on this node but may move.
		name := "only-on-" + node
		if err := s.DeployOn(ctx, last, name, node); err != nil {
			return nil, err
		}
		m.apps = append(m.apps, name)
	}
	if err := job(ctx, s, last, "job", int32(len(b.Nodes))); err != nil {
		return nil, err
	}
	if err := m.complete(ctx, b.Nodes); err != nil {
		return nil, err
	}
	if err := m.jobRuns(ctx, b.Nodes); err != nil {
		return nil, err
	}
	_, err = b.SameDigest(ctx, b.Nodes)
	return m, err
}

// jobRuns waits until all pods of the Job are ready on the given nodes.
func (m *majority) jobRuns(ctx context.Context, nodes []string) error {
	return m.Eventually(ctx, "the Job's pods", func(ctx context.Context) error {
		pods, err := m.Pods(ctx, m.last, "job")
		if err != nil {
			return err
		}
		isWell := func(p corev1.Pod) bool { return harness.Ready(p) && slices.Contains(nodes, p.Spec.NodeName) }
		if len(pods) != len(m.Nodes) || slices.ContainsFunc(pods, func(p corev1.Pod) bool { return !isWell(p) }) {
			return errors.New(harness.Describe(pods))
		}
		return nil
	})
}

// job starts a Job that does not end by itself, spread over the nodes.
func job(ctx context.Context, s *harness.Space, via, name string, pods int32) error {
	c, err := s.Client(via)
	if err != nil {
		return err
	}
	labels := map[string]string{"app": name}
	template := harness.Deployment(name, labels, 0).Spec.Template
	template.Spec.RestartPolicy = corev1.RestartPolicyOnFailure
	_, err = c.BatchV1().Jobs(s.Name).Create(ctx, &batchv1.Job{
		ObjectMeta: metav1.ObjectMeta{Name: name},
		Spec:       batchv1.JobSpec{Parallelism: &pods, Completions: &pods, BackoffLimit: new(int32(harness.ManyRetries)), Template: template},
	}, metav1.CreateOptions{})
	if err != nil && !harness.Exists(err) {
		return fmt.Errorf("start job %s on %s: %w", name, via, err)
	}
	return nil
}

// complete waits until all Deployments have their desired replicas on the given nodes.
func (m *majority) complete(ctx context.Context, nodes []string) error {
	for _, app := range m.apps {
		if err := m.Settle(ctx, m.last, app, nodes); err != nil {
			return err
		}
	}
	return nil
}

// lastRunsAll waits until the last node serves the API, reports the others as not ready, and runs
// all Deployments.
func (m *majority) lastRunsAll(ctx context.Context, crashed []string, began time.Time, within time.Duration) error {
	ctx, cancel := context.WithTimeoutCause(ctx, within, fmt.Errorf("not within %s of the crash", within))
	defer cancel()
	var served, marked time.Duration
	err := m.Every(ctx, 50*time.Millisecond, "nodes not ready", func(ctx context.Context) error {
		out, err := m.Kubectl(ctx, m.last, "get", "nodes", "--no-headers")
		if err != nil {
			return err
		}
		if served == 0 {
			served = time.Since(began)
		}
		if n := strings.Count(out, " NotReady"); n != len(crashed) {
			return fmt.Errorf("%d of %d: %s", n, len(crashed), out)
		}
		marked = time.Since(began)
		return nil
	})
	if err != nil {
		return err
	}
	if err := m.complete(ctx, []string{m.last}); err != nil {
		return err
	}
	m.Printf("%s crashed at once: kubectl on %s answered after %s, they were not ready after %s, all %d Deployments complete after %s (limit: 10 s)",
		strings.Join(crashed, ", "), m.last, harness.Seconds(served), harness.Seconds(marked), len(m.apps), harness.Seconds(time.Since(began)))
	return m.Outside(m.last)(ctx)
}

// jobWaits returns an error if a pod of the Job was deleted or replaced.
func (m *majority) jobWaits(ctx context.Context, before []corev1.Pod) error {
	return m.Eventually(ctx, "the Job's pods on "+m.last, func(ctx context.Context) error {
		now, err := m.Pods(ctx, m.last, "job")
		if err == nil && !slices.Equal(namesOf(now), namesOf(before)) {
			err = fmt.Errorf("%v, were %v", namesOf(now), namesOf(before))
		}
		return err
	})
}

func namesOf(pods []corev1.Pod) (out []string) {
	for _, p := range pods {
		out = append(out, p.Name)
	}
	slices.Sort(out)
	return out
}

// Asleep pauses all nodes at once, as if their hypervisor were suspended, and then only the leader.
// When they resume, the Deployments must have their earlier containers, and no other pod may move.
func Asleep(ctx context.Context, b *harness.Bed, pause, watchFor time.Duration) error {
	leader, err := b.OneLeader(ctx, b.Nodes)
	if err != nil {
		return err
	}
	rest := b.Others(leader)
	m, err := fill(ctx, b, "asleep", rest[0])
	if err != nil {
		return err
	}
	for _, nodes := range [][]string{b.Nodes, {leader}} {
		before, err := m.running(ctx, m.apps...)
		if err != nil {
			return err
		}
		job, err := m.running(ctx, "job")
		if err != nil {
			return err
		}
		if err := b.Pause(ctx, nodes...); err != nil {
			return err
		}
		select {
		case <-time.After(pause):
		case <-ctx.Done():
			return ctx.Err()
		}
		if len(nodes) == 1 {
			// The others replace its pods meanwhile, as they should.
			if err := errors.Join(m.complete(ctx, rest), m.jobRuns(ctx, rest)); err != nil {
				return err
			}
			if job, err = m.running(ctx, "job"); err != nil {
				return err
			}
		}
		maps.Copy(before, job)
		if err := b.Resume(ctx, nodes...); err != nil {
			return err
		}
		err = b.Holds(ctx, watchFor, "after the pause of "+strings.Join(nodes, ", "), func(ctx context.Context) error {
			return m.Eventually(ctx, "a list of pods", func(ctx context.Context) error {
				now, err := m.running(ctx, append([]string{"job"}, m.apps...)...)
				if err != nil || maps.Equal(now, before) {
					return err
				}
				return fmt.Errorf("the pods are %v, were %v", now, before)
			})
		})
		if err != nil {
			return err
		}
		if err := b.WaitConverged(ctx); err != nil {
			return err
		}
		b.Printf("%s paused for %s: no pod moved in the following %s", strings.Join(nodes, ", "), harness.Seconds(pause), harness.Seconds(watchFor))
	}
	return m.End(ctx, rest[0])
}

// running describes each pod's node and containers, to detect moves and restarts.
func (m *majority) running(ctx context.Context, apps ...string) (map[string]string, error) {
	all := map[string]string{}
	for _, app := range apps {
		pods, err := m.Pods(ctx, m.last, app)
		if err != nil {
			return nil, err
		}
		if app != "job" {
			maps.Copy(all, uids(pods))
			continue
		}
		// Run leases expire in a long pause, so these containers may restart in place.
		for _, p := range pods {
			all[string(p.UID)] = p.Spec.NodeName
		}
	}
	return all, nil
}
