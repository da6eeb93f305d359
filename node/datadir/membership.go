package datadir

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"

	"github.com/mootkube/moot/gossip/crdt"
	"github.com/mootkube/moot/node/atomicfile"
	"github.com/mootkube/moot/node/join"
)

// FirstNumber is the node number of a cluster's first member.
const FirstNumber crdt.NodeNumber = 1

// Membership is the content of membership.json: this node's local record of the cluster it belongs
// to. It is created when the node creates or joins a cluster.
type Membership struct {
	Name          string          `json:"name"`   // the node's name in the cluster
	Number        crdt.NodeNumber `json:"number"` // part of every revision it issues
	ClusterCIDR   join.Networks   `json:"clusterCIDR"`
	ServiceCIDR   join.Networks   `json:"serviceCIDR"`
	ClusterDomain string          `json:"clusterDomain"`
	Seeds         []string        `json:"seeds,omitempty"` // host:port of the members when it joined

	// APINames are the DNS names in the API certificates of all members.
	APINames []string `json:"apiNames,omitempty"`

	// Kubernetes is the minor version that the next start serves. All members support it.
	Kubernetes int `json:"kubernetes,omitempty"`

	// NodeTraffic means that traffic to node addresses is encrypted by default. It is false on
	// nodes that older versions set up, because their firewalls may accept that traffic on one
	// interface only.
	NodeTraffic bool `json:"nodeTraffic,omitempty"`

	// Complete means that the replica has finished its initial copy. It must not serve before that.
	Complete bool `json:"complete"`
	// Left means that the node left the cluster permanently. Secret means that it must then delete
	// its copy of the cluster's keys and objects.
	Left   bool `json:"left,omitempty"`
	Secret bool `json:"secret,omitempty"`
}

// LoadMembership returns nil when the node belongs to no cluster yet.
func LoadMembership(dir string) (*Membership, error) {
	data, err := os.ReadFile(MembershipFile(dir))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("read membership: %w", err)
	}
	var m Membership
	if err := json.Unmarshal(data, &m); err != nil {
		return nil, fmt.Errorf("read %s: %w; restore it from a backup, or move %s away and join again", MembershipFile(dir), err, dir)
	}
	m.Kubernetes = cmp.Or(m.Kubernetes, join.FirstKubernetes)
	return &m, nil
}

// IsMember reports whether the data directory belongs to a member of a cluster.
func IsMember(dir string) bool {
	_, err := os.Lstat(MembershipFile(dir))
	return err == nil
}

// SaveMembership replaces the file atomically.
func SaveMembership(dir string, m *Membership) error {
	data, err := json.MarshalIndent(m, "", "  ")
	if err != nil {
		return fmt.Errorf("encode membership: %w", err)
	}
	if err := atomicfile.Write(MembershipFile(dir), append(data, '\n'), 0o600); err != nil {
		return fmt.Errorf("save membership: %w", err)
	}
	return nil
}

// Settings returns the settings that all members share.
func (m *Membership) Settings() join.Settings {
	return join.Settings{ClusterCIDR: m.ClusterCIDR, ServiceCIDR: m.ServiceCIDR, ClusterDomain: m.ClusterDomain, Kubernetes: m.Kubernetes}
}
