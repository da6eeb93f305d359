package scaler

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

// StatusConfigMap, in kube-system, holds a [Status] as JSON under the key "status", so that
// every node can show it.
const StatusConfigMap = "node-autoscaler-status"

// Status is the status of node autoscaling. It is shown to users.
type Status struct {
	Provider string        `json:"provider"`        // its address
	Error    string        `json:"error,omitempty"` // why it cannot be used
	Groups   []GroupStatus `json:"groups,omitempty"`
	// Waiting counts pods without a node that no new machine would help.
	Waiting int          `json:"waiting,omitempty"`
	Nodes   []NodeStatus `json:"nodes,omitempty"` // nodes that are not needed
}

// GroupStatus is a group of machines.
type GroupStatus struct {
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

// NodeStatus is a node that is not needed.
type NodeStatus struct {
	Name     string    `json:"name"`
	Since    time.Time `json:"since"`              // when it became unneeded, or its removal began
	Until    time.Time `json:"until,omitzero"`     // it is removed then, unless it is needed before
	Removing string    `json:"removing,omitempty"` // progress of its removal
}

// ReadStatus decodes the ConfigMap named [StatusConfigMap].
func ReadStatus(m *corev1.ConfigMap) (*Status, error) {
	s := &Status{}
	if err := json.Unmarshal([]byte(m.Data["status"]), s); err != nil {
		return nil, fmt.Errorf("decode %s: %w", StatusConfigMap, err)
	}
	return s, nil
}

// writeScaling stores the status for all nodes.
func writeScaling(ctx context.Context, client kubernetes.Interface, s Status) error {
	text, err := json.MarshalIndent(s, "", "  ")
	if err != nil {
		return fmt.Errorf("encode status: %w", err)
	}
	ctx, cancel := context.WithTimeout(ctx, writeTimeout)
	defer cancel()
	m := applycorev1.ConfigMap(StatusConfigMap, metav1.NamespaceSystem).WithData(map[string]string{"status": string(text)})
	if _, err = client.CoreV1().ConfigMaps(metav1.NamespaceSystem).Apply(ctx, m, metav1.ApplyOptions{FieldManager: "moot", Force: true}); err != nil {
		return fmt.Errorf("write status: %w", err)
	}
	return nil
}

// forgetScaling deletes the status when there is no provider.
func forgetScaling(ctx context.Context, cfg *Config, client kubernetes.Interface) {
	ctx, cancel := context.WithTimeout(ctx, writeTimeout)
	defer cancel()
	err := client.CoreV1().ConfigMaps(metav1.NamespaceSystem).Delete(ctx, StatusConfigMap, metav1.DeleteOptions{})
	if err != nil && !apierrors.IsNotFound(err) && ctx.Err() == nil {
		cfg.Log.Warn("cannot delete the autoscaling status", "err", err)
	}
}

const writeTimeout = 10 * time.Second
