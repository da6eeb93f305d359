package config

import (
	"errors"
	"fmt"
	"os"

	"github.com/mootkube/moot/gossip/crdt"
	"github.com/mootkube/moot/node/api"
	"github.com/mootkube/moot/node/datadir"
)

// HasKeys reports whether the data directory contains the keys of a cluster.
func (c *Config) HasKeys() bool {
	_, err := os.Lstat(c.PKIDir())
	return err == nil
}

// HasLeft reports whether the data directory belongs to a node that left its cluster. It
// needs root.
func (c *Config) HasLeft() bool {
	m, err := datadir.LoadMembership(c.DataDir)
	return err == nil && m != nil && m.Left
}

// Adopt copies the cluster-wide settings from m. It returns an error for each setting that the user
// set to a different value, because these cannot be changed.
func (c *Config) Adopt(m *datadir.Membership) error {
	var errs []error
	unset := Default()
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
	if m, err := datadir.LoadMembership(c.DataDir); err == nil && m != nil && !m.Left {
		return m.Name
	}
	return ""
}

// NewMembership returns the membership of a node that creates or joins a cluster now.
func (c *Config) NewMembership(number crdt.NodeNumber) *datadir.Membership {
	return &datadir.Membership{
		Name: c.NodeName, Number: number,
		ClusterCIDR: c.ClusterCIDR, ServiceCIDR: c.ServiceCIDR, ClusterDomain: c.ClusterDomain,
		Kubernetes: api.Minor(), NodeTraffic: true,
	}
}

// DeleteSecrets deletes the cluster's keys, the kubeconfig and the store, which contains Secrets,
// from a node that has left.
func (c *Config) DeleteSecrets() error {
	var errs []error
	for _, path := range []string{c.PKIDir(), c.StoreDir(), c.KubeconfigPath()} {
		errs = append(errs, os.RemoveAll(path))
	}
	if err := errors.Join(errs...); err != nil {
		return fmt.Errorf("delete the cluster's keys and objects: %w; run moot reset", err)
	}
	return nil
}
