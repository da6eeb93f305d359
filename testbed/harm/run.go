package harm

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/mootkube/moot/testbed"
	"github.com/mootkube/moot/testbed/harness"
)

// The size of each node.
const (
	nodeMemory   = 2 << 30
	nodeMilliCPU = 1000
	nodeDisk     = 4 << 30
)

// weight keeps other work on the host from becoming a second fault.
const weight = 20

// System is what the matrix runs on.
type System struct {
	// Options returns the options for a new cluster of that many nodes. [Run] sets the size of the
	// cluster and of its nodes. If Logs is set, each cell gets a subdirectory there.
	Options func(nodes int) (harness.Options, error)
	// Prepare makes a new cluster ready for pods of the web app, and returns the system's version.
	Prepare func(context.Context, *harness.Bed) (version string, err error)
	// Leader returns the node that runs the controllers.
	Leader func(context.Context, *harness.Bed) (string, error)
	// LocalClass is the StorageClass of local volumes. If it is empty, the matrix creates them.
	LocalClass string
}

// Moot returns the System for the binaries in o.
func Moot(o harness.Options) System {
	return System{
		Options: func(int) (harness.Options, error) { return o, nil },
		Prepare: func(ctx context.Context, b *harness.Bed) (string, error) {
			var out strings.Builder
			code, err := b.Exec(ctx, b.Nodes[0], testbed.Command{Argv: []string{"moot", "version"}, Stdout: &out})
			if err == nil && code != 0 {
				err = fmt.Errorf("moot version: exit status %d", code)
			}
			version, _, _ := strings.Cut(out.String(), "(") // the libraries follow
			return strings.TrimSpace(version), err
		},
		Leader:     func(ctx context.Context, b *harness.Bed) (string, error) { return b.OneLeader(ctx, b.Nodes) },
		LocalClass: "local-path",
	}
}

// Run measures the cells, and calls done after each. Consecutive cells share a cluster if they need
// the same machines. If a cell cannot be measured, the rest continues on a new cluster. So does the
// cell itself if it ran on a used cluster. Run returns the errors of the cells that it gave up.
func Run(ctx context.Context, s System, cells []Cell, done func(Cell, Result) error) error {
	var failed []error
	for len(cells) > 0 && ctx.Err() == nil {
		first := cells[0]
		n := slices.IndexFunc(cells, func(c Cell) bool { return c.nodes != first.nodes || c.fault.needsDisk() != first.fault.needsDisk() })
		if n < 0 {
			n = len(cells)
		}
		// A node keeps its taint for memory pressure for five minutes.
		if i := slices.IndexFunc(cells[:n], func(c Cell) bool { return c.fault == hogMemory }); i >= 0 {
			n = i + 1
		}
		finished, err := s.runCluster(ctx, cells[:n], done)
		switch {
		case err == nil:
		case finished == 0:
			failed, finished = append(failed, fmt.Errorf("%s: %w", first.Name, err)), 1
		case finished == n: // the cluster was not removed
			failed = append(failed, err)
		}
		cells = cells[finished:]
	}
	return errors.Join(append(failed, ctx.Err())...)
}

// runCluster measures cells on one cluster, up to the first error.
func (s System) runCluster(ctx context.Context, cells []Cell, done func(Cell, Result) error) (finished int, err error) {
	o, err := s.Options(cells[0].nodes)
	if err != nil {
		return 0, err
	}
	o.Nodes, o.Patience, o.Limits = cells[0].nodes, patience, testbed.Limits{Memory: nodeMemory, MilliCPU: nodeMilliCPU, Weight: weight}
	if cells[0].fault.needsDisk() {
		o.Disk = nodeDisk
	}
	err = harness.Run(ctx, o, func(ctx context.Context, b *harness.Bed) error {
		version, err := s.Prepare(ctx, b)
		if err != nil {
			return err
		}
		if err := b.InstallCSI(ctx); err != nil {
			return err
		}
		cl := cluster{System: s, bed: b, logs: o.Logs}
		for _, c := range cells {
			r, err := cl.runCell(ctx, c)
			if err != nil {
				b.Printf("%s was not measured: %v", c.Name, err)
				return err
			}
			r.Version = version
			if err := done(c, r); err != nil {
				return err
			}
			finished++
		}
		return nil
	})
	return finished, err
}

// cluster runs one cell after the other.
type cluster struct {
	System
	bed         *harness.Bed
	logs        string
	current     *deployment
	deployments int
}

func (cl *cluster) runCell(ctx context.Context, c Cell) (r Result, err error) {
	var timeline bytes.Buffer
	defer func() { err = errors.Join(err, cl.saveLogs(context.WithoutCancel(ctx), c, timeline.Bytes())) }()
	before, err := cl.deploy(ctx)
	if err != nil {
		return r, err
	}
	cl.bed.Printf("%s: %s", c.Name, c.Describe())
	fmt.Fprintf(&timeline, "%s\nnamespace %s, nodes %v, at about %s\n", c.Describe(), cl.current.namespace, cl.current.nodes, time.Now().UTC().Format(time.TimeOnly))
	fmt.Fprintf(&timeline, "pods %v\n", before)
	if r, err = cl.current.measure(ctx, c, before, &timeline); err != nil {
		return r, err
	}
	load, err := os.ReadFile("/proc/loadavg")
	if err == nil {
		_, err = fmt.Sscan(string(load), &r.Load)
	}
	return r, err
}

// deploy returns when the workloads are ready for a cell. It keeps those of the previous cell if
// they are unharmed and the leader is the same.
func (cl *cluster) deploy(ctx context.Context) (podSet, error) {
	var leader string
	err := eventually(ctx, "wait for a healthy cluster", func(ctx context.Context) (err error) {
		if err := cl.healthy(ctx); err != nil {
			return err
		}
		leader, err = cl.Leader(ctx, cl.bed)
		return err
	})
	if err != nil {
		return nil, err
	}
	old := cl.current
	if old != nil && !old.used && old.nodes[Leader] == leader {
		return old.awaitReady(ctx)
	}
	if old != nil {
		if err := old.remove(ctx); err != nil {
			return nil, err
		}
	}
	cl.deployments++
	d, err := newDeployment(cl.bed, fmt.Sprintf("harm-%d", cl.deployments), leader)
	if err != nil {
		return nil, err
	}
	cl.current = d
	if err := d.create(ctx, cl.LocalClass); err != nil {
		return nil, err
	}
	if old != nil {
		if err := old.awaitGone(ctx); err != nil {
			return nil, err
		}
	}
	return d.awaitReady(ctx)
}

// healthy returns an error unless every node's API shows all nodes ready and without taints.
func (cl *cluster) healthy(ctx context.Context) error {
	for _, via := range cl.bed.Nodes {
		api, err := cl.bed.Client(via)
		if err != nil {
			return err
		}
		nodes, err := api.CoreV1().Nodes().List(ctx, metav1.ListOptions{})
		if err != nil {
			return err
		}
		if len(nodes.Items) != len(cl.bed.Nodes) {
			return fmt.Errorf("%s knows %d nodes", via, len(nodes.Items))
		}
		for _, n := range nodes.Items {
			ready := slices.ContainsFunc(n.Status.Conditions, func(c corev1.NodeCondition) bool {
				return c.Type == corev1.NodeReady && c.Status == corev1.ConditionTrue
			})
			if !ready || len(n.Spec.Taints) > 0 {
				return fmt.Errorf("%s is not ready or has the taints %v", n.Name, n.Spec.Taints)
			}
		}
	}
	return nil
}

// saveLogs writes a cell's timeline, the Events, and the daemons' logs since the cluster started.
func (cl *cluster) saveLogs(ctx context.Context, c Cell, timeline []byte) error {
	if cl.logs == "" {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, 20*time.Second)
	defer cancel()
	files := map[string][]byte{"timeline.txt": timeline}
	if d := cl.current; d != nil {
		events, err := cl.bed.Kubectl(ctx, d.nodes[c.observer()], "get", "events", "-n", d.namespace, "--sort-by=.metadata.creationTimestamp",
			"-o", "custom-columns=TIME:.metadata.creationTimestamp,REASON:.reason,OBJECT:.involvedObject.name,MESSAGE:.message")
		if err != nil {
			events = err.Error()
		}
		files["events.txt"] = []byte(events + "\n")
	}
	for _, node := range cl.bed.Nodes {
		var log bytes.Buffer
		if err := cl.bed.Logs(ctx, node, &log, false); err != nil {
			return err
		}
		files[node+".log"] = log.Bytes()
	}
	dir := filepath.Join(cl.logs, c.Name)
	err := os.MkdirAll(dir, 0o755)
	for name, content := range files {
		err = errors.Join(err, os.WriteFile(filepath.Join(dir, name), content, 0o644))
	}
	return err
}
