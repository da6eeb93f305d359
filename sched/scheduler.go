package sched

import (
	"context"
	"fmt"
	"os"
	"slices"
	"strings"

	"k8s.io/component-base/configz"
	schedapp "k8s.io/kubernetes/cmd/kube-scheduler/app"
	schedoptions "k8s.io/kubernetes/cmd/kube-scheduler/app/options"
	schedconfig "k8s.io/kubernetes/pkg/scheduler/apis/config"
	"k8s.io/kubernetes/pkg/scheduler/apis/config/scheme"
	"k8s.io/kubernetes/pkg/scheduler/apis/config/validation"
	"sigs.k8s.io/yaml"

	"github.com/mootkube/moot/sched/nodes"
)

// schedulerConfigz is the name upstream registers its settings under.
const schedulerConfigz = "componentconfig"

func schedulerFlags(kubeconfig string) component {
	owned := commonOwned()
	owned["write-config-to"] = "it would end the process"
	return component{
		name: "kube-scheduler", option: "--scheduler-arg", owned: owned,
		always: []string{"kubeconfig=" + kubeconfig, "leader-elect=false", "secure-port=0"},
		unless: map[string]string{
			"profiling":    "false",
			"kube-api-qps": "2000", "kube-api-burst": "4000", // the API server is in the same process
		},
	}
}

// runScheduler blocks until ctx ends or the scheduler fails.
func (t *tenure) runScheduler(ctx context.Context) error {
	kubeconfig, err := t.tenureKubeconfig(t.cfg.Scheduler, "scheduler")
	if err != nil {
		return err
	}
	args, err := t.ownSchedulerConfig(t.cfg.SchedulerArgs, kubeconfig)
	if err != nil {
		return err
	}
	options := schedoptions.NewOptions()
	if err := schedulerFlags(kubeconfig).parse(*options.Flags, args); err != nil {
		return err
	}
	config, scheduler, err := schedapp.Setup(ctx, options)
	if err != nil {
		return fmt.Errorf("configure scheduler: %w", err)
	}
	defer configz.Delete(schedulerConfigz)
	nodes.AddPlacementRules(scheduler, config.InformerFactory)
	return schedapp.Run(ctx, config, scheduler)
}

// readSchedulerConfig returns the user's configuration file, changed to connect through the tenure's
// proxy. If there is a file, upstream takes the connection settings from it.
func readSchedulerConfig(path, kubeconfig string) ([]byte, error) {
	data, err := os.ReadFile(path)
	if err != nil {
		return nil, fmt.Errorf("--scheduler-arg config: %w", err)
	}
	config := map[string]any{}
	if err := yaml.UnmarshalStrict(data, &config); err != nil {
		return nil, fmt.Errorf("--scheduler-arg config %s: %w", path, err)
	}
	if config == nil { // an empty file
		config = map[string]any{}
	}
	connection, ok := config["clientConnection"].(map[string]any)
	if !ok {
		connection = map[string]any{}
	}
	connection["kubeconfig"] = kubeconfig
	config["clientConnection"] = connection
	config["leaderElection"] = map[string]any{"leaderElect": false}
	if data, err = yaml.Marshal(config); err != nil {
		return nil, fmt.Errorf("--scheduler-arg config %s: %w", path, err)
	}
	return data, nil
}

// checkSchedulerConfig reads the user's file as upstream will.
func checkSchedulerConfig(path string) error {
	data, err := readSchedulerConfig(path, "")
	if err != nil {
		return err
	}
	object, kind, err := scheme.Codecs.UniversalDecoder().Decode(data, nil, nil)
	if err != nil {
		return fmt.Errorf("--scheduler-arg config %s: %w", path, err)
	}
	config, ok := object.(*schedconfig.KubeSchedulerConfiguration)
	if !ok {
		return fmt.Errorf("--scheduler-arg config %s: has the kind %s, not KubeSchedulerConfiguration", path, kind.Kind)
	}
	config.APIVersion = kind.GroupVersion().String() // as upstream does; conversion clears it
	if err := validation.ValidateKubeSchedulerConfiguration(config); err != nil {
		return fmt.Errorf("--scheduler-arg config %s: %w", path, err)
	}
	return nil
}

// ownSchedulerConfig replaces the file in a "config" argument with the adjusted copy.
func (t *tenure) ownSchedulerConfig(args []string, kubeconfig string) ([]string, error) {
	args = slices.Clone(args)
	for i, arg := range args {
		name, path, _ := strings.Cut(strings.TrimLeft(arg, "-"), "=")
		if name != "config" {
			continue
		}
		data, err := readSchedulerConfig(path, kubeconfig)
		if err != nil {
			return nil, err
		}
		if path, err = t.write("scheduler.yaml", data); err != nil {
			return nil, err
		}
		args[i] = "config=" + path
	}
	return args, nil
}
