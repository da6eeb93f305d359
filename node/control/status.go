package control

import (
	"context"
	"encoding/json"
	"net/http"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/mootkube/moot/gossip"
	"github.com/mootkube/moot/gossip/store"
	"github.com/mootkube/moot/node/health"
	mootnet "github.com/mootkube/moot/node/net"
	"github.com/mootkube/moot/node/net/proxy"
	"github.com/mootkube/moot/node/once"
	"github.com/mootkube/moot/node/pki/rotation"
	"github.com/mootkube/moot/node/version"
	"github.com/mootkube/moot/sched/nodes"
	"github.com/mootkube/moot/sched/scaler"
)

// Status is the status of a running node, as `moot status` shows it.
type Status struct {
	Node     string           `json:"node"`
	Address  string           `json:"address"`
	Versions version.Versions `json:"versions"`
	Started  time.Time        `json:"started"`
	Ready    bool             `json:"ready"`              // the node became ready after this start; its Node object has the current state
	Reason   string           `json:"reason,omitempty"`   // why the node is not ready
	Degraded []string         `json:"degraded,omitempty"` // components that are not running, with reasons
	Warnings []string         `json:"warnings,omitempty"` // problems for the administrator

	// Health is the verdict, and Conditions has the problems. Both are empty if the daemon runs
	// version 0.2. Degraded, Warnings and Advice repeat some of the conditions as text.
	Health     health.Severity    `json:"health,omitempty"`
	Conditions []health.Condition `json:"conditions,omitempty"`

	Disk DiskStatus `json:"disk"`
	// CertificatesExpire is when the first of this node's certificates expires.
	CertificatesExpire time.Time         `json:"certificatesExpire,omitzero"`
	Components         []ComponentStatus `json:"parts"`
	Store              StoreStatus       `json:"store"`
	Services           proxy.Serving     `json:"services"` // the Service proxy in use
	// Encryption describes which nodes' traffic is encrypted. It is nil if none is.
	Encryption *mootnet.Encrypted `json:"encryption,omitempty"`

	// This node's view of the cluster: leader, digest, members and more.
	gossip.Status
	Advice    string           `json:"advice,omitempty"`   // what to do when no other member is found
	Conflicts int              `json:"conflicts"`          // number that moot conflicts lists
	Rotation  *rotation.Status `json:"rotation,omitempty"` // the key rotation in progress, if any

	// RunOnce says which side this node is on, for workloads that must not run twice.
	RunOnce *RunOnceStatus `json:"runOnce,omitempty"`

	// Scaling is the autoscaling status. It is nil without a provider.
	Scaling *Scaling `json:"scaling,omitempty"`
	// Leading is the leader's report. It is nil unless this node is the leader.
	Leading *nodes.Report `json:"leading,omitempty"`
}

// MemberStatus is a member and the replication between it and this node.
type MemberStatus = gossip.MemberStatus

// Scaling is the leader's autoscaling status.
type Scaling = scaler.Status

// RunOnceStatus says which side a node is on, and what that means for its pods.
type RunOnceStatus = once.Status

// ComponentStatus is the startup time of one component of the daemon.
type ComponentStatus struct {
	Name    string  `json:"name"`
	Seconds float64 `json:"seconds"` // from its start until it was ready
}

// DiskStatus is the file system of the data directory.
type DiskStatus struct {
	Bytes          uint64 `json:"bytes"`
	AvailableBytes uint64 `json:"availableBytes"`
}

// StoreStatus is the state of the local replica.
type StoreStatus struct {
	Revision          int64 `json:"revision"`
	CompactedRevision int64 `json:"compactedRevision"`
	Bytes             int64 `json:"bytes"` // on disk
}

// fillStatus adds the status fields that come from the store.
func (c *Server) fillStatus(ctx context.Context, s *Status) {
	on, err := c.controls()
	if err != nil {
		return
	}
	if found, err := on.Store.Conflicts(ctx); err == nil {
		for i := range found {
			if !found[i].Observed() {
				s.Conflicts++
			}
		}
	}
	s.Scaling = scalingOf(ctx, on.Store)
	if r, err := on.Rotation.Status(ctx); err == nil && r.ID != "" && r.Stage != rotation.StageDone {
		s.Rotation = &r
	}
}

// scalingOf returns the leader's autoscaling status. It returns nil if there is no provider or the
// status is unreadable, for example because ConfigMaps are encrypted.
func scalingOf(ctx context.Context, db Store) *scaler.Status {
	key := "/registry/configmaps/" + metav1.NamespaceSystem + "/" + scaler.StatusConfigMap
	found, err := db.Range(ctx, store.RangeRequest{Key: []byte(key)})
	if err != nil || len(found.KVs) == 0 {
		return nil
	}
	var kept corev1.ConfigMap
	if json.Unmarshal(found.KVs[0].Value, &kept) != nil {
		return nil
	}
	s, err := scaler.ReadStatus(&kept)
	if err != nil {
		return nil
	}
	return s
}

// Status returns the node's status, with the fields that come from the store.
func (c *Server) Status(ctx context.Context) Status {
	s := c.read(ctx)
	c.fillStatus(ctx, &s)
	return s
}

func (c *Server) sendStatus(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Content-Type", "application/json")
	_ = json.NewEncoder(w).Encode(c.Status(r.Context())) // fails only if the client hung up
}
