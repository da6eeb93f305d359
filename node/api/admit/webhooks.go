package admit

import (
	"context"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apiserver/pkg/admission"
	"k8s.io/apiserver/pkg/admission/plugin/webhook/mutating"
	"k8s.io/apiserver/pkg/admission/plugin/webhook/validating"
	"k8s.io/klog/v2"

	"github.com/mootkube/moot/node/pki"
)

// webhookPatience is how long a write that handles a node's death waits for webhooks.
const webhookPatience = time.Second

// BypassFailedWebhooks is an [admission.DecoratorFunc]. For the writes that handle a node's death,
// it ignores webhooks that do not answer, whatever their failure policy. Such a webhook may have run
// on that node, and could otherwise prevent its own replacement. A webhook that answers can still
// change or refuse these writes.
func BypassFailedWebhooks(plugin admission.Interface, name string) admission.Interface {
	switch name {
	case mutating.PluginName:
		return mutatingWebhooks{plugin.(admission.MutationInterface)}
	case validating.PluginName:
		return validatingWebhooks{plugin.(admission.ValidationInterface)}
	}
	return plugin
}

type (
	mutatingWebhooks   struct{ admission.MutationInterface }
	validatingWebhooks struct{ admission.ValidationInterface }
)

func (w mutatingWebhooks) Admit(ctx context.Context, a admission.Attributes, o admission.ObjectInterfaces) error {
	return callWebhooks(ctx, a, func(ctx context.Context) error { return w.MutationInterface.Admit(ctx, a, o) })
}

func (w validatingWebhooks) Validate(ctx context.Context, a admission.Attributes, o admission.ObjectInterfaces) error {
	return callWebhooks(ctx, a, func(ctx context.Context) error { return w.ValidationInterface.Validate(ctx, a, o) })
}

func callWebhooks(ctx context.Context, a admission.Attributes, call func(context.Context) error) error {
	if !handlesDeath(a) {
		return call(ctx)
	}
	brief, cancel := context.WithTimeout(ctx, webhookPatience)
	defer cancel()
	err := call(brief)
	if ctx.Err() == nil && (apierrors.IsInternalError(err) || apierrors.IsTimeout(err)) {
		klog.FromContext(ctx).Info("Ignoring a webhook that does not answer", "resource", a.GetResource().Resource, "name", a.GetName(), "err", err)
		return nil
	}
	return err
}

// handlesDeath reports whether a request is one that marks a dead node, takes its pods out of
// Services or lets their owners replace them. None of them creates or starts a pod.
func handlesDeath(a admission.Attributes) bool {
	resource := a.GetResource().GroupResource().String()
	switch a.GetUserInfo().GetName() {
	case pki.UserLeader, nodeController:
		return (resource == "nodes" || resource == "pods") && a.GetOperation() != admission.Create
	case controllerPrefix + "endpointslice-controller":
		return resource == "endpointslices.discovery.k8s.io"
	case controllerPrefix + "endpoint-controller":
		return resource == "endpoints"
	}
	return false
}
