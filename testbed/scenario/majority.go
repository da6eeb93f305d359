package scenario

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
)

// majority is the workload that runs while most nodes fail.
type majority struct {
	*space
	apps []string // Deployments
	last string   // the node that stays
}

// Majority crashes all nodes except last at once, as in the README. The last node must serve
// kubectl and run all Deployments, including those whose only pod was elsewhere. A Job's pods must
// not start twice. Then all nodes return. The Deployments must be complete in the time given by
// within. That is far longer than promised, because the host may be busy; the measured time is
// printed.
func (b *Bed) Majority(ctx context.Context, last string, within time.Duration) error {
	m, err := b.fill(ctx, "majority", last)
	if err != nil {
		return err
	}
	job, err := m.pods(ctx, last, "job")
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
	if err := b.waitConverged(ctx); err != nil {
		return err
	}
	if err := m.complete(ctx, b.Nodes); err != nil {
		return err
	}
	// The first nodes that are back may replace the pods of a slower one.
	if err := m.jobRuns(ctx, b.Nodes); err != nil {
		return err
	}
	if err := b.nodesOpen(ctx, last); err != nil {
		return err
	}
	b.Printf("%s started again: all ready, Deployments complete, after %s", strings.Join(rest, ", "), seconds(time.Since(began)))
	return m.end(ctx, last)
}

// fill deploys an app with a pod for each node, apps with a single pod on every
// node, and a Job spread over them.
func (b *Bed) fill(ctx context.Context, name, last string) (*majority, error) {
	s, err := b.space(ctx, name, last)
	if err != nil {
		return nil, err
	}
	m := &majority{space: s, last: last, apps: []string{"web"}}
	if err := s.deploy(ctx, last, "web", int32(len(b.Nodes))); err != nil {
		return nil, err
	}
	for _, node := range b.Nodes {
		// The pod starts on this node but may move.
		name := "only-on-" + node
		if err := s.deployOn(ctx, last, name, node); err != nil {
			return nil, err
		}
		m.apps = append(m.apps, name)
	}
	if err := s.job(ctx, last, "job", int32(len(b.Nodes))); err != nil {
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
	return m.eventually(ctx, "the Job's pods", func(ctx context.Context) error {
		pods, err := m.pods(ctx, m.last, "job")
		if err != nil {
			return err
		}
		isWell := func(p corev1.Pod) bool { return ready(p) && slices.Contains(nodes, p.Spec.NodeName) }
		if len(pods) != len(m.Nodes) || slices.ContainsFunc(pods, func(p corev1.Pod) bool { return !isWell(p) }) {
			return errors.New(describe(pods))
		}
		return nil
	})
}

// deployOn deploys an app whose only pod prefers a node.
func (s *space) deployOn(ctx context.Context, via, name, node string) error {
	c, err := s.Client(via)
	if err != nil {
		return err
	}
	d := deployment(name, map[string]string{"app": name}, 1)
	d.Spec.Template.Spec.Affinity = preferNode(node)
	if _, err := c.AppsV1().Deployments(s.name).Create(ctx, d, metav1.CreateOptions{}); err != nil && !exists(err) {
		return fmt.Errorf("deploy %s on %s: %w", name, via, err)
	}
	return s.eventually(ctx, name+" on "+node, func(ctx context.Context) error { return s.settled(ctx, via, name, []string{node}) })
}

// job starts a Job that does not end by itself, spread over the nodes.
func (s *space) job(ctx context.Context, via, name string, pods int32) error {
	c, err := s.Client(via)
	if err != nil {
		return err
	}
	labels := map[string]string{"app": name}
	template := deployment(name, labels, 0).Spec.Template
	template.Spec.RestartPolicy = corev1.RestartPolicyOnFailure
	_, err = c.BatchV1().Jobs(s.name).Create(ctx, &batchv1.Job{
		ObjectMeta: metav1.ObjectMeta{Name: name},
		Spec:       batchv1.JobSpec{Parallelism: &pods, Completions: &pods, BackoffLimit: new(int32(manyRetries)), Template: template},
	}, metav1.CreateOptions{})
	if err != nil && !exists(err) {
		return fmt.Errorf("start job %s on %s: %w", name, via, err)
	}
	return nil
}

// complete waits until all Deployments have their desired replicas on the given nodes.
func (m *majority) complete(ctx context.Context, nodes []string) error {
	for _, app := range m.apps {
		if err := m.settle(ctx, m.last, app, nodes); err != nil {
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
	err := m.every(ctx, 50*time.Millisecond, "nodes not ready", func(ctx context.Context) error {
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
		strings.Join(crashed, ", "), m.last, seconds(served), seconds(marked), len(m.apps), seconds(time.Since(began)))
	return m.outside(m.last)(ctx)
}

// jobWaits returns an error if a pod of the Job was deleted or replaced.
func (m *majority) jobWaits(ctx context.Context, before []corev1.Pod) error {
	return m.eventually(ctx, "the Job's pods on "+m.last, func(ctx context.Context) error {
		now, err := m.pods(ctx, m.last, "job")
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
func (b *Bed) Asleep(ctx context.Context, pause, watchFor time.Duration) error {
	leader, err := b.OneLeader(ctx, b.Nodes)
	if err != nil {
		return err
	}
	rest := b.Others(leader)
	m, err := b.fill(ctx, "asleep", rest[0])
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
		err = b.holds(ctx, watchFor, "after the pause of "+strings.Join(nodes, ", "), func(ctx context.Context) error {
			return m.eventually(ctx, "a list of pods", func(ctx context.Context) error {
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
		if err := b.waitConverged(ctx); err != nil {
			return err
		}
		b.Printf("%s paused for %s: no pod moved in the following %s", strings.Join(nodes, ", "), seconds(pause), seconds(watchFor))
	}
	return m.end(ctx, rest[0])
}

// running describes each pod's node and containers, to detect moves and restarts.
func (m *majority) running(ctx context.Context, apps ...string) (map[string]string, error) {
	all := map[string]string{}
	for _, app := range apps {
		pods, err := m.pods(ctx, m.last, app)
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
