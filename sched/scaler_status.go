package sched

import (
	"context"
	"encoding/json"
	"fmt"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	applycorev1 "k8s.io/client-go/applyconfigurations/core/v1"
	"k8s.io/client-go/kubernetes"
)

// ScalingConfigMap, in kube-system, holds a [Scaling] as JSON under the key "status", so that
// every node can show it.
const ScalingConfigMap = "node-autoscaler-status"

// Scaling is the status of node autoscaling. It is shown to users.
type Scaling struct {
	Provider string         `json:"provider"`        // its address
	Error    string         `json:"error,omitempty"` // why it cannot be used
	Groups   []ScalingGroup `json:"groups,omitempty"`
	// Waiting counts pods without a node that no new machine would help.
	Waiting int           `json:"waiting,omitempty"`
	Nodes   []ScalingNode `json:"nodes,omitempty"` // nodes that are not needed
}

// ScalingGroup is a group of machines.
type ScalingGroup struct {
	Name   string `json:"name"`
	Min    int    `json:"min"`
	Max    int    `json:"max"`
	Nodes  int    `json:"nodes"`
	Coming int    `json:"coming,omitempty"` // ordered, and not a node yet
	// Closed is the reason why the group gets no machines before Until.
	Closed string    `json:"closed,omitempty"`
	Until  time.Time `json:"until,omitzero"`
	// Note describes machines that need the user's attention.
	Note string `json:"note,omitempty"`
}

// ScalingNode is a node that is not needed.
type ScalingNode struct {
	Name     string    `json:"name"`
	Since    time.Time `json:"since"`              // when it became unneeded, or its removal began
	Until    time.Time `json:"until,omitzero"`     // it is removed then, unless it is needed before
	Removing string    `json:"removing,omitempty"` // progress of its removal
}

// ReadScaling decodes the ConfigMap named [ScalingConfigMap].
func ReadScaling(m *corev1.ConfigMap) (*Scaling, error) {
	s := &Scaling{}
	if err := json.Unmarshal([]byte(m.Data["status"]), s); err != nil {
		return nil, fmt.Errorf("decode %s: %w", ScalingConfigMap, err)
	}
	return s, nil
}

// writeScaling stores the status for all nodes.
func writeScaling(ctx context.Context, client kubernetes.Interface, s Scaling) error {
	text, err := json.MarshalIndent(s, "", "  ")
	if err != nil {
		return fmt.Errorf("encode status: %w", err)
	}
	ctx, cancel := context.WithTimeout(ctx, workTimeout)
	defer cancel()
	m := applycorev1.ConfigMap(ScalingConfigMap, metav1.NamespaceSystem).WithData(map[string]string{"status": string(text)})
	if _, err = client.CoreV1().ConfigMaps(metav1.NamespaceSystem).Apply(ctx, m, metav1.ApplyOptions{FieldManager: "moot", Force: true}); err != nil {
		return fmt.Errorf("write status: %w", err)
	}
	return nil
}

// forgetScaling deletes the status when there is no provider.
func forgetScaling(ctx context.Context, cfg *Config, client kubernetes.Interface) {
	ctx, cancel := context.WithTimeout(ctx, workTimeout)
	defer cancel()
	err := client.CoreV1().ConfigMaps(metav1.NamespaceSystem).Delete(ctx, ScalingConfigMap, metav1.DeleteOptions{})
	if err != nil && !apierrors.IsNotFound(err) && ctx.Err() == nil {
		cfg.Log.Warn("cannot delete the autoscaling status", "err", err)
	}
}
