package once

import (
	"context"
	"fmt"

	storagev1 "k8s.io/api/storage/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes"

	"github.com/mootkube/moot/testbed/harness"
)

// scratchClass has local volumes that may start empty.
const scratchClass = "scratch"

func startEmpty() map[string]string {
	return map[string]string{"moot.local/on-node-loss": "start-empty"}
}

func createScratchClass(ctx context.Context, c kubernetes.Interface) error {
	local, err := c.StorageV1().StorageClasses().Get(ctx, harness.LocalClass, metav1.GetOptions{})
	if err != nil {
		return err
	}
	_, err = c.StorageV1().StorageClasses().Create(ctx, &storagev1.StorageClass{
		ObjectMeta:  metav1.ObjectMeta{Name: scratchClass, Annotations: startEmpty()},
		Provisioner: local.Provisioner, VolumeBindingMode: local.VolumeBindingMode,
	}, metav1.CreateOptions{})
	if harness.Exists(err) {
		return nil
	}
	return err
}

// localVolumes crashes a node whose disk holds the volumes of three pods.
func (o *onceBed) localVolumes(ctx context.Context) error {
	via, victim, err := o.roles(ctx)
	if err != nil {
		return err
	}
	rest, ids := o.Others(victim), []string{"waits-0", "by-claim-0", "by-class-0"}
	err = harness.InTurn(ctx,
		o.call(via, "create a StorageClass", createScratchClass),
		o.launch(
			workload{name: "waits", prefers: victim, class: harness.LocalClass},
			workload{name: "by-claim", prefers: victim, class: harness.LocalClass, claimAnnotations: startEmpty()},
			workload{name: "by-class", prefers: victim, class: scratchClass}),
		o.pinned(victim, "waits-0"),
		func(context.Context) error {
			o.log.givenUp = o.log.latest("waits-0", o.Nodes).UID
			return nil
		},
		o.crash(victim), o.moved(rest, "by-claim-0", "by-class-0"),
		o.event(via, "waits-0", "VolumeOnLostNode", "kubectl delete pvc"), o.stayDown("waits-0"),
		o.KubectlStep(via, "-n", o.Name, "delete", "pvc", "data-waits-0", "--timeout="+o.Options.Patience.String()),
		o.runOn(rest, ids...), o.start(victim), o.waitHealthy, o.runOn(rest, ids...))
	if err != nil {
		return err
	}
	for _, id := range ids {
		if r := o.log.latest(id, rest); r.Volume < o.faultAt {
			return fmt.Errorf("%s has no new volume", r)
		}
	}
	return nil
}

// bootsAlone reboots a node that is cut off. Only its pinned pod may start.
func (o *onceBed) bootsAlone(ctx context.Context) error {
	_, node, err := o.roles(ctx)
	if err != nil {
		return err
	}
	here, rest := []string{node}, o.Others(node)
	return harness.InTurn(ctx,
		o.launch(workload{name: "local", prefers: node, class: harness.LocalClass}, workload{name: "free", prefers: node}),
		o.pinned(node, "local-0"), o.isolate(node), o.crash(node), o.start(node),
		o.runOn(here, "local-0"), o.Outside(node), o.runOn(rest, "free-0"),
		o.heal, o.waitHealthy, o.runOn(here, "local-0"), o.keptVolume("local-0"))
}
