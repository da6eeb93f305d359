// Command accept runs the acceptance scenarios and prints their measurements. Each scenario gets a
// new cluster, which is removed afterwards. The exit status is 1 if a guarantee was violated, or if
// anything is left on the machine.
//
//	accept [--nodes N] [--rounds N] [--for DURATION] [--cut DURATION] [--seed N] NAME...
package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"os/signal"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"

	"github.com/mootkube/moot/testbed"
	"github.com/mootkube/moot/testbed/scenario"
)

func main() {
	testbed.Reexec()
	ctx, stop := signal.NotifyContext(context.Background(), unix.SIGINT, unix.SIGTERM)
	err := newRoot().ExecuteContext(ctx)
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "accept:", err)
		os.Exit(1)
	}
}

// settings are the flags.
type settings struct {
	bin       string
	logs      string
	nodes     int
	rounds    int
	objects   int
	rate      int
	soak      time.Duration
	partition time.Duration
	wait      time.Duration
	seed      uint64
	ways      []string
	faults    bool
	from      string
	verbose   bool
	only      string
	first     int
	progress  string
	leakCheck bool
	given     func(flag string) bool
}

func newRoot() *cobra.Command {
	set := settings{bin: "bin", nodes: 5, rounds: 3, objects: 100_000, rate: 100, soak: 30 * time.Minute, partition: time.Minute, wait: 5 * time.Minute, seed: rand.Uint64N(1e9),
		ways: []string{deadNode, scenario.LeaderLeave, scenario.LeaderCrash, scenario.LeaderKill, scenario.LeaderStop}}
	if d, err := time.ParseDuration(os.Getenv("MOOT_SOAK")); err == nil {
		set.soak = d
	}
	var names []string
	for _, t := range trials() {
		names = append(names, fmt.Sprintf("  %-11s %s", t.name, t.about))
	}
	cmd := &cobra.Command{
		Use:           "accept NAME...",
		Short:         "Test the guarantees of a multi-node cluster, and print the measurements",
		Long:          "Test the guarantees of a multi-node cluster, and print the measurements.\n\n" + strings.Join(names, "\n"),
		Args:          cobra.MinimumNArgs(1),
		SilenceUsage:  true,
		SilenceErrors: true,
		RunE: func(cmd *cobra.Command, args []string) error {
			if set.rate < 1 || set.rate > 10_000 {
				return fmt.Errorf("--rate is %d; it must be between 1 and 10000", set.rate)
			}
			set.given = cmd.Flags().Changed
			for _, name := range args {
				if err := set.run(cmd.Context(), name); err != nil {
					return fmt.Errorf("%s: %w", name, err)
				}
			}
			return nil
		},
	}
	f := cmd.Flags()
	f.StringVar(&set.bin, "bin", set.bin, "directory of the binaries")
	f.StringVar(&set.logs, "logs", set.logs, "directory for the daemons' logs when a scenario fails")
	f.IntVar(&set.nodes, "nodes", set.nodes, "number of nodes (together, once-rounds: 3 unless set)")
	f.IntVar(&set.rounds, "rounds", set.rounds, "repetitions of each measurement; for together, pairs of helm upgrades (default 500); for once-rounds, the last round (default 200)")
	f.IntVar(&set.objects, "objects", set.objects, "number of objects that a joining node copies")
	f.IntVar(&set.rate, "rate", set.rate, "new connections a second for each client in drop and upgrade; lower it if they saturate the machine")
	f.DurationVar(&set.soak, "for", set.soak, "how long chaos and consistency last (MOOT_SOAK)")
	f.BoolVar(&set.faults, "faults", true, "inject leader failures in consistency")
	f.DurationVar(&set.partition, "cut", set.partition, "duration of a partition")
	f.DurationVar(&set.wait, "patience", set.wait, "timeout for each condition")
	f.Uint64Var(&set.seed, "seed", set.seed, "seed for the random faults (once-rounds: 1 unless set)")
	f.StringSliceVar(&set.ways, "ways", set.ways, "what fails in failover: a follower node, or the leader in one of these ways")
	f.StringVar(&set.from, "from", set.from, "directory of the older version for upgrade, below that of the binaries")
	f.StringVar(&set.only, "only", "", "run only the parts of a once scenario whose title contains this")
	f.IntVar(&set.first, "first", 1, "the first round of once-rounds")
	f.StringVar(&set.progress, "progress", "", "file that lists the rounds of once-rounds that have passed; they are skipped")
	f.BoolVar(&set.leakCheck, "leak-check", true, "check for leftovers on this machine; turn it off to run several clusters side by side")
	f.BoolVarP(&set.verbose, "verbose", "v", false, "print what the testbed does")
	return cmd
}

// trial is one acceptance test.
type trial struct {
	name, about string
	run         func(context.Context, *scenario.Bed, settings) error
	nodes       []int // required cluster sizes, one run each, overriding the flag; nil: any
}

// daemonFlags returns the daemon flags that a scenario needs.
func daemonFlags(name string) []string {
	if strings.HasPrefix(name, "once-") {
		return onceFlags(name)
	}
	if name == "rebalance" {
		return []string{"--rebalance-after=15s"}
	}
	pool := "--load-balancer-pool=" + scenario.LoadBalancerPool
	return map[string][]string{"cloud": {"--cloud-provider=external"}, "removed": {"--pod-security=baseline"}, "pool": {pool}, "pool-nft": {pool, "--service-proxy=nftables"}}[name]
}

func trials() []trial {
	return []trial{
		{"watch", "a change through one node is seen by a watch on another; equal digests", watchTrial, nil},
		{"keep", "keys are rotated under writes; a backup is restored into a running and into a new cluster", keepTrial, nil},
		{"roam", "clients moved between nodes hundreds of times under write load miss nothing", roamTrial, nil},
		{"outage", "all nodes but one crash, the leader first; the last one serves; all come back", outageTrial, nil},
		{"majority", "all nodes but one crash at once, and the last one runs all workloads", majorityTrial, []int{3, 5}},
		{"rebalance", "replicas are spread again when two of three nodes are back", rebalanceTrial, []int{3}},
		{"asleep", "no pod moves when nodes resume after a minute's pause", asleepTrial, []int{3}},
		{"cut", "the cluster is partitioned for a minute, with edits on both sides, and heals", partitionTrial, nil},
		{"join", "a joining node copies many objects, and serves them", joinTrial, []int{2}},
		{"chaos", "kills and crashes at random moments under write load lose no acknowledged write", chaosTrial, nil},
		{"failover", "how long until a dead node's pods run elsewhere, and until the next leader acts", failoverTrial, nil},
		{"blink", "no pod moves after a pause of a second or a daemon restart", blinkTrial, nil},
		{"reboot", "a clean shutdown fails no request, stops pods in order, and they come back", rebootTrial, nil},
		{"memory", "on a node with 1 GiB, a substitute yields to the daemon and to other pods", memoryTrial, []int{2}},
		{"offline", "a node that boots with no network, all others down, runs its pods and serves", offlineTrial, nil},
		{"putback", "a disk is rolled back to a snapshot, and its node writes alone: no write is lost", restoredDiskTrial, nil},
		{"services", "Services of every kind answer from everywhere, evenly, by their policies", servicesTrial, []int{3}},
		{"pool", "Services get an address from a pool, which moves within 2 s when its node dies", poolTrial, []int{3}},
		{"pool-nft", "the same, served by kube-proxy", poolTrial, []int{3}},
		{"cloud", "a cloud controller manager initializes the nodes, and deletes those whose machine is gone", cloudTrial, []int{3}},
		{"machines", "a provider's machine joins for an unschedulable pod, and is removed when idle", machinesTrial, []int{4}},
		{"runtime", "nodes switch to an external containerd, in two versions; pods work there, and survive restarts", runtimeTrial, []int{3}},
		{"images", "nodes get images from each other: imported, private, and while the registry is down", imagesTrial, []int{3}},
		{"drop", "clients that connect every 10 ms notice no restart, and a dead node for a second", dropTrial, []int{3}},
		{"stall", "clients notice no silent daemon; a power loss after a stop is a death at once", stallTrial, []int{3}},
		{"names", "names of every kind resolve on every node; dead nodes' pods leave the answers within seconds", namesTrial, []int{3}},
		{"traces", "no eBPF program, map or link remains after a cluster is removed", ebpfLeaksTrial, []int{3}},
		{"addresses", "nodes change their addresses, while running and while off, and form one cluster again", addressesTrial, []int{3}},
		{"hosts", "with common firewalls: reload, address change, reset; the machine ends up unchanged", hostsTrial, []int{1}},
		{"removed", "new namespaces reject privileged pods; a running member that is removed loses all access", removedTrial, []int{3}},
		{"rotate", "all keys are replaced under load, then under faults; no old one works afterwards", rotateTrial, []int{3}},
		{"stranger", "port scan, garbage, replayed packets, no token: nothing leaks, nothing crashes", strangerTrial, nil},
		{"consistency", "clients on all nodes see the consistency of a single etcd, while leaders fail", consistencyTrial, nil},
		{"together", "concurrent clients on different nodes see the consistency of a single etcd", togetherTrial, nil},
		{"once", "StatefulSets and Jobs move in a partition, outlast a killed daemon, and never run twice", onceTrial, []int{3}},
		{"once-etcd", "an etcd StatefulSet loses nodes, and its pods run elsewhere within 20 s; local volumes", onceEtcdTrial, []int{3}},
		{"once-two", "two nodes with a witness, and with each other tie-breaker", onceTwoTrial, []int{2}},
		{"once-more", "partition policies, restarts that disturb no pod, a reset by the fence, five nodes shrink to one", onceMoreTrial, []int{5}},
		{"once-rounds", "no identity runs twice or stays down in 200 rounds of random faults", onceRoundsTrial, nil},
		{"upgrade", "nodes are upgraded one by one; clients notice nothing, nothing is lost", upgradeTrial, []int{4}},
	}
}

func (set settings) run(ctx context.Context, name string) error {
	all := trials()
	i := slices.IndexFunc(all, func(t trial) bool { return t.name == name })
	if i < 0 {
		return errors.New("no such scenario: accept --help lists them")
	}
	sizes := all[i].nodes
	if sizes == nil {
		sizes = []int{set.nodes}
	}
	if (name == "together" || name == "once-rounds") && !set.given("nodes") {
		sizes = []int{3}
	}
	for _, set.nodes = range sizes {
		if err := set.try(ctx, all[i]); err != nil {
			return err
		}
	}
	return nil
}

// try runs a scenario with the configured number of nodes.
func (set settings) try(ctx context.Context, t trial) error {
	bin, err := filepath.Abs(set.bin)
	if err != nil {
		return err
	}
	o := scenario.Options{Bin: bin, Nodes: set.nodes, Out: os.Stdout, Patience: set.wait, BPF: t.name == "traces", Daemon: daemonFlags(t.name)}
	o.NoLeakCheck, o.Only = !set.leakCheck, set.only
	if strings.HasPrefix(t.name, "once") {
		o.Logs = set.onceLogs(t.name)
	} else if set.logs != "" {
		o.Logs = filepath.Join(set.logs, t.name)
	}
	if set.verbose {
		o.Progress = os.Stderr
	}
	if t.name == "memory" {
		o.Limits.Memory = scenario.SmallNode
	}
	if t.name == "upgrade" {
		if set.from == "" {
			return errors.New("--from is missing: make accept-upgrade builds older versions and names them")
		}
		o.Older = set.from
	}
	_, _ = fmt.Fprintf(os.Stdout, "== %s, %d nodes: %s\n   %s, %d processors, load %s\n", t.name, set.nodes, t.about, time.Now().Format(time.DateTime), runtime.NumCPU(), load())
	began := time.Now()
	err = scenario.Run(ctx, o, func(ctx context.Context, b *scenario.Bed) error { return t.run(ctx, b, set) })
	if err != nil {
		return err
	}
	left := ""
	if set.leakCheck {
		left = ", and nothing is left on this machine"
	}
	_, _ = fmt.Fprintf(os.Stdout, "== %s: passed in %.0f s%s\n", t.name, time.Since(began).Seconds(), left)
	return nil
}

func load() string {
	b, err := os.ReadFile("/proc/loadavg")
	if err != nil {
		return "unknown"
	}
	first, _, _ := strings.Cut(string(b), " ")
	return first
}

func watchTrial(ctx context.Context, b *scenario.Bed, _ settings) error {
	return b.Spread(ctx, b.Nodes[max(0, len(b.Nodes)-2)], 300, 5<<10, 50*time.Millisecond)
}

func keepTrial(ctx context.Context, b *scenario.Bed, _ settings) error {
	if err := b.Rotate(ctx); err != nil {
		return err
	}
	return b.Restore(ctx, true)
}

func roamTrial(ctx context.Context, b *scenario.Bed, set settings) error {
	return b.Roam(ctx, 400, set.seed)
}

func outageTrial(ctx context.Context, b *scenario.Bed, set settings) error {
	all := len(b.Nodes) - 1
	// The leader first, and each next leader after it.
	if err := b.Outage(ctx, make([]string, all)); err != nil {
		return err
	}
	rnd := rand.New(rand.NewPCG(set.seed, 0))
	for range max(0, set.rounds-1) {
		var order []string
		for _, i := range rnd.Perm(len(b.Nodes))[:all] {
			order = append(order, b.Nodes[i])
		}
		if err := b.Outage(ctx, order); err != nil {
			return err
		}
	}
	return nil
}

func partitionTrial(ctx context.Context, b *scenario.Bed, set settings) error {
	half := len(b.Nodes) / 2
	return b.PartitionAndMerge(ctx, b.Nodes[:half], b.Nodes[half:], set.partition)
}

// majorityTrial keeps the second node, as the README does.
func majorityTrial(ctx context.Context, b *scenario.Bed, _ settings) error {
	return b.Majority(ctx, b.Nodes[1], 2*time.Minute)
}

func rebalanceTrial(ctx context.Context, b *scenario.Bed, _ settings) error {
	return b.Rebalance(ctx)
}

func asleepTrial(ctx context.Context, b *scenario.Bed, _ settings) error {
	return b.Asleep(ctx, time.Minute, 30*time.Second)
}

func chaosTrial(ctx context.Context, b *scenario.Bed, set settings) error {
	return b.Chaos(ctx, set.soak, 20, set.seed, true)
}

func consistencyTrial(ctx context.Context, b *scenario.Bed, set settings) error {
	return b.Consistency(ctx, set.soak, set.faults, set.seed)
}

func togetherTrial(ctx context.Context, b *scenario.Bed, set settings) error {
	upgrades := 500
	if set.given("rounds") {
		upgrades = set.rounds
	}
	return b.Together(ctx, upgrades, set.seed)
}

func joinTrial(ctx context.Context, b *scenario.Bed, set settings) error {
	return b.Join(ctx, set.objects, 5000, set.rounds)
}

// deadNode is the case in which a follower fails instead of the leader.
const deadNode = "node"

func failoverTrial(ctx context.Context, b *scenario.Bed, set settings) error {
	for _, way := range set.ways {
		do := func() error { return b.LeaderGoes(ctx, way, set.rounds) }
		if way == deadNode {
			do = func() error { return b.DeadNode(ctx, set.rounds) }
		}
		if err := do(); err != nil {
			return err
		}
	}
	return nil
}

func blinkTrial(ctx context.Context, b *scenario.Bed, _ settings) error {
	return b.Blink(ctx, time.Second, 20*time.Second, nil)
}

func rebootTrial(ctx context.Context, b *scenario.Bed, _ settings) error {
	leader, err := b.OneLeader(ctx, b.Nodes)
	if err != nil {
		return err
	}
	for _, cut := range []bool{false, true} {
		if err := b.Reboot(ctx, leader, cut); err != nil {
			return err
		}
	}
	return nil
}

func memoryTrial(ctx context.Context, b *scenario.Bed, _ settings) error { return b.Memory(ctx) }

func restoredDiskTrial(ctx context.Context, b *scenario.Bed, _ settings) error {
	return b.RestoredDisk(ctx, b.Nodes[len(b.Nodes)-1], 30)
}

func offlineTrial(ctx context.Context, b *scenario.Bed, _ settings) error {
	for _, bare := range []bool{false, true} {
		if err := b.Offline(ctx, b.Nodes[len(b.Nodes)-1], bare); err != nil {
			return err
		}
	}
	return nil
}

func servicesTrial(ctx context.Context, b *scenario.Bed, _ settings) error {
	return b.Services(ctx, 100, 1200)
}

func poolTrial(ctx context.Context, b *scenario.Bed, set settings) error {
	return b.Pool(ctx, set.rounds, 2*time.Second)
}

func machinesTrial(ctx context.Context, b *scenario.Bed, _ settings) error { return b.Machines(ctx) }

func runtimeTrial(ctx context.Context, b *scenario.Bed, _ settings) error { return b.Runtime(ctx) }

func imagesTrial(ctx context.Context, b *scenario.Bed, _ settings) error { return b.Images(ctx) }

func cloudTrial(ctx context.Context, b *scenario.Bed, _ settings) error { return b.Cloud(ctx) }

// dropBound is generous. The measured time is printed next to the promised one.
const dropBound = 10 * time.Second

func dropTrial(ctx context.Context, b *scenario.Bed, set settings) error {
	return b.Drop(ctx, dropBound, set.rate)
}

func stallTrial(ctx context.Context, b *scenario.Bed, set settings) error {
	return b.Stall(ctx, dropBound, set.rate)
}

func namesTrial(ctx context.Context, b *scenario.Bed, _ settings) error { return b.Names(ctx) }

func upgradeTrial(ctx context.Context, b *scenario.Bed, set settings) error {
	return b.Upgrade(ctx, set.rate)
}

func ebpfLeaksTrial(ctx context.Context, b *scenario.Bed, _ settings) error {
	return b.LoadAllEBPF(ctx)
}

func removedTrial(ctx context.Context, b *scenario.Bed, _ settings) error {
	return errors.Join(b.PodSecurity(ctx), b.Removed(ctx))
}

func rotateTrial(ctx context.Context, b *scenario.Bed, _ settings) error {
	if err := b.RotateAll(ctx, false); err != nil {
		return err
	}
	return b.RotateAll(ctx, true)
}

func strangerTrial(ctx context.Context, b *scenario.Bed, _ settings) error {
	if err := b.Stranger(ctx, b.Nodes[0], 30*time.Second, true); err != nil {
		return err
	}
	from := b.Nodes[len(b.Nodes)-1]
	if err := b.Stop(ctx, from); err != nil {
		return err
	}
	if err := b.JoinRefused(ctx, from, b.Nodes[0]); err != nil {
		return err
	}
	return b.Start(ctx, from)
}
