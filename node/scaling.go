package node

import (
	"context"
	"encoding/json"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/mootkube/moot/gossip/store"
	"github.com/mootkube/moot/sched"
)

// scalingOf returns the leader's autoscaling status. It returns nil if there is no provider or the
// status is unreadable, for example because ConfigMaps are encrypted.
func scalingOf(ctx context.Context, db ControlStore) *sched.Scaling {
	key := objectPrefix + "configmaps/" + metav1.NamespaceSystem + "/" + sched.ScalingConfigMap
	found, err := db.Range(ctx, store.RangeRequest{Key: []byte(key)})
	if err != nil || len(found.KVs) == 0 {
		return nil
	}
	var kept corev1.ConfigMap
	if json.Unmarshal(found.KVs[0].Value, &kept) != nil {
		return nil
	}
	s, err := sched.ReadScaling(&kept)
	if err != nil {
		return nil
	}
	return s
}
