package sched

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	kcmapp "k8s.io/kubernetes/cmd/kube-controller-manager/app"
	kcmoptions "k8s.io/kubernetes/cmd/kube-controller-manager/app/options"
	schedoptions "k8s.io/kubernetes/cmd/kube-scheduler/app/options"
)

func parseController(t *testing.T, args ...string) (*kcmoptions.KubeControllerManagerOptions, error) {
	t.Helper()
	options, err := kcmoptions.NewKubeControllerManagerOptions()
	if err != nil {
		t.Fatal(err)
	}
	cfg := DefaultConfig()
	sections := options.Flags(kcmapp.KnownControllers(), kcmapp.ControllersDisabledByDefault(), kcmapp.ControllerAliases())
	return options, cfg.controllerFlags("/k").parse(sections, args)
}

func TestControllerArgs(t *testing.T) {
	options, err := parseController(t, "--node-monitor-grace-period=7s", "concurrent_deployment_syncs=9", "controllers=*,-ttl-controller")
	if err != nil {
		t.Fatal(err)
	}
	if got := options.NodeLifecycleController.NodeMonitorGracePeriod.Duration.String(); got != "7s" {
		t.Errorf("grace period is %s, want the user's 7s", got)
	}
	if got := options.NodeLifecycleController.NodeMonitorPeriod; got.Duration != nodeCheckPeriod {
		t.Errorf("node monitor period is %s, want nodeCheckPeriod", got)
	}
	if options.DeploymentController.ConcurrentDeploymentSyncs != 9 || strings.Join(options.Generic.Controllers, ",") != "*,-ttl-controller" {
		t.Errorf("user's flags are lost: %v %v", options.DeploymentController.ConcurrentDeploymentSyncs, options.Generic.Controllers)
	}
	if options.Generic.LeaderElection.LeaderElect || options.SecureServing.BindPort != 0 || options.Generic.ClientConnection.Kubeconfig != "/k" {
		t.Error("the daemon's own flags are lost")
	}
	for arg, want := range map[string]string{
		"no-such-flag=1":       "no such flag",
		"kubeconfig=/x":        "cannot be set",
		"leader_elect=true":    "cannot be set",
		"feature-gates=A=true": "--apiserver-arg",
		"cluster-cidr=1.2.3.4": "--cluster-cidr",
		"node-monitor-period":  "needs a value",
		"node-monitor-period=": "invalid",
	} {
		if _, err := parseController(t, arg); err == nil || !strings.Contains(err.Error(), want) || !strings.Contains(err.Error(), "--controller-arg") {
			t.Errorf("%s: %v, want %q", arg, err, want)
		}
	}
}

func TestSchedulerArgs(t *testing.T) {
	options := schedoptions.NewOptions()
	if err := schedulerFlags("/k").parse(*options.Flags, []string{"pod-max-in-unschedulable-pods-duration=1m", "profiling"}); err != nil {
		t.Fatal(err)
	}
	if options.Deprecated.PodMaxInUnschedulablePodsDuration.String() != "1m0s" || !options.Deprecated.EnableProfiling {
		t.Error("user's flags are lost")
	}
	// The scheduler checks its flag sets to see which flags were set.
	if !options.Flags.FlagSet("deprecated").Changed("kubeconfig") || !options.Flags.FlagSet("leader election").Changed("leader-elect") {
		t.Error("the daemon's own flags are not marked as set")
	}
	for _, arg := range []string{"write-config-to=/x", "master=https://x", "nonsense"} {
		options := schedoptions.NewOptions()
		if err := schedulerFlags("/k").parse(*options.Flags, []string{arg}); err == nil {
			t.Errorf("%s: accepted", arg)
		}
	}
}

func TestCheckArgs(t *testing.T) {
	file := func(text string) string {
		path := filepath.Join(t.TempDir(), "file")
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		return "config=" + path
	}
	const config = "apiVersion: kubescheduler.config.k8s.io/v1\nkind: KubeSchedulerConfiguration\n"
	for name, test := range map[string]struct {
		controller, scheduler []string
		want                  string // empty: no error
	}{
		"good":              {[]string{"node-monitor-grace-period=7s"}, []string{"profiling"}, ""},
		"file":              {nil, []string{file(config + "parallelism: 8\nleaderElection: {leaderElect: true, resourceLock: x}\n")}, ""},
		"file of Windows":   {nil, []string{file("\ufeff" + strings.ReplaceAll(config, "\n", "\r\n"))}, ""},
		"value":             {[]string{"node-monitor-grace-period=7"}, nil, "--controller-arg: "},
		"controller":        {[]string{"controllers=none-such"}, nil, "none-such"},
		"both":              {[]string{"a=1"}, []string{"b=2"}, "--controller-arg a: kube-controller-manager has no such flag\n--scheduler-arg b: "},
		"no file":           {nil, []string{"config=/not/there.yaml"}, "--scheduler-arg config: "},
		"empty file":        {nil, []string{file("")}, "--scheduler-arg config /"},
		"key in the file":   {nil, []string{file(config + "parallel: 8\n")}, "parallel"},
		"key twice":         {nil, []string{file(config + "parallelism: 8\nparallelism: 9\n")}, "parallelism"},
		"value in the file": {nil, []string{file(config + "parallelism: -8\n")}, "parallelism"},
	} {
		cfg := DefaultConfig() // without keys, which a node that has not joined lacks
		cfg.ControllerArgs, cfg.SchedulerArgs = test.controller, test.scheduler
		err := cfg.CheckArgs()
		if test.want == "" && err != nil || test.want != "" && (err == nil || !strings.Contains(err.Error(), test.want)) {
			t.Errorf("%s: %v, want %q", name, err, test.want)
		}
	}
}
