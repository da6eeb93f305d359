package api

import (
	"context"
	"fmt"

	"k8s.io/apiserver/pkg/admission"
	"k8s.io/client-go/kubernetes"
	"k8s.io/kubernetes/cmd/kube-apiserver/app"

	"github.com/mootkube/moot/node/api/admit"
	"github.com/mootkube/moot/sched/partition"
)

// admitPolicies installs the partition policy plugin before upstream's admission plugins. The last
// of those charges quotas, and a later refusal would not refund them.
func admitPolicies(config *app.Config, confirm func(context.Context) error) error {
	kube, custom := config.KubeAPIs.ControlPlane.Generic, config.ApiExtensions.GenericConfig
	client, err := kubernetes.NewForConfig(kube.LoopbackClientConfig)
	if err != nil {
		return fmt.Errorf("make client for partition policies: %w", err)
	}
	owners, err := partition.NewOwners(kube.LoopbackClientConfig)
	if err != nil {
		return err
	}
	plugin := admit.New(admit.Config{Client: client, Informers: config.KubeAPIs.ControlPlane.VersionedInformers, Owners: owners.Get, Confirm: confirm})
	kube.AdmissionControl = admission.NewChainHandler(plugin, kube.AdmissionControl)
	custom.AdmissionControl = admission.NewChainHandler(plugin, custom.AdmissionControl)
	return nil
}
