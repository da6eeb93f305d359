package node

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/mootkube/moot/gossip/crdt"
	"github.com/mootkube/moot/node/atomicfile"
	"github.com/mootkube/moot/node/join"
)

// firstNumber is the node number of a cluster's first member.
const firstNumber crdt.NodeNumber = 1

// membership is the content of membership.json: this node's local record of the cluster it belongs
// to. It is created when the node creates or joins a cluster.
type membership struct {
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

func (c *Config) membershipFile() string { return filepath.Join(c.DataDir, "membership.json") }

// loadMembership returns nil when the node belongs to no cluster yet.
func (c *Config) loadMembership() (*membership, error) {
	data, err := os.ReadFile(c.membershipFile())
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("read membership: %w", err)
	}
	var m membership
	if err := json.Unmarshal(data, &m); err != nil {
		return nil, fmt.Errorf("read %s: %w; restore it from a backup, or move %s away and join again", c.membershipFile(), err, c.DataDir)
	}
	m.Kubernetes = cmp.Or(m.Kubernetes, join.FirstKubernetes)
	return &m, nil
}

// IsMember reports whether the data directory belongs to a member of a cluster.
func (c *Config) IsMember() bool {
	_, err := os.Lstat(c.membershipFile())
	return err == nil
}

// HasKeys reports whether the data directory contains the keys of a cluster.
func (c *Config) HasKeys() bool {
	_, err := os.Lstat(c.pkiDir())
	return err == nil
}

// HasLeft reports whether the data directory belongs to a node that left its cluster. It
// needs root.
func (c *Config) HasLeft() bool {
	m, err := c.loadMembership()
	return err == nil && m != nil && m.Left
}

func (c *Config) saveMembership(m *membership) error {
	data, err := json.MarshalIndent(m, "", "  ")
	if err != nil {
		return fmt.Errorf("encode membership: %w", err)
	}
	if err := atomicfile.Write(c.membershipFile(), append(data, '\n'), 0o600); err != nil {
		return fmt.Errorf("save membership: %w", err)
	}
	return nil
}

// adopt copies the cluster-wide settings from m. It returns an error for each setting that the user
// set to a different value, because these cannot be changed.
func (c *Config) adopt(m *membership) error {
	var errs []error
	unset := DefaultConfig()
	if c.ClusterCIDR != unset.ClusterCIDR && c.ClusterCIDR != m.ClusterCIDR {
		errs = append(errs, differs("--cluster-cidr", c.ClusterCIDR, m.ClusterCIDR))
	}
	if c.ServiceCIDR != unset.ServiceCIDR && c.ServiceCIDR != m.ServiceCIDR {
		errs = append(errs, differs("--service-cidr", c.ServiceCIDR, m.ServiceCIDR))
	}
	if c.ClusterDomain != unset.ClusterDomain && c.ClusterDomain != m.ClusterDomain {
		errs = append(errs, differs("--cluster-domain", c.ClusterDomain, m.ClusterDomain))
	}
	if c.NodeName != m.Name {
		errs = append(errs, fmt.Errorf("--node-name %s: this node is member %s of its cluster; a member cannot change its name", c.NodeName, m.Name))
	}
	c.ClusterCIDR, c.ServiceCIDR, c.ClusterDomain = m.ClusterCIDR, m.ServiceCIDR, m.ClusterDomain
	return errors.Join(errs...)
}

func differs(flag string, given, have any) error {
	return fmt.Errorf("%s %v: the cluster has %v, which cannot be changed; omit the flag", flag, given, have)
}

// MemberName returns this node's name in its cluster, or "" if it is not a member.
func (c *Config) MemberName() string {
	if m, err := c.loadMembership(); err == nil && m != nil && !m.Left {
		return m.Name
	}
	return ""
}
