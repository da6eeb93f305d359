package provider

import (
	"context"
	"errors"
	"fmt"
	"strings"

	corev1 "k8s.io/api/core/v1"
	cloudprovider "k8s.io/cloud-provider"

	"github.com/mootkube/moot/testbed/cloud"
)

// scheme is the prefix of provider IDs.
const scheme = Name + "://"

// InstanceExists reports whether the Node's machine exists, on or off.
func (p *Provider) InstanceExists(ctx context.Context, node *corev1.Node) (bool, error) {
	_, err := p.machineOf(ctx, node)
	if errors.Is(err, cloudprovider.InstanceNotFound) {
		return false, nil
	}
	return err == nil, err
}

// InstanceShutdown reports whether the Node's machine is off.
func (p *Provider) InstanceShutdown(ctx context.Context, node *corev1.Node) (bool, error) {
	m, err := p.machineOf(ctx, node)
	return m.Power == cloud.Off, err
}

// InstanceMetadata returns the metadata of the Node's machine.
func (p *Provider) InstanceMetadata(ctx context.Context, node *corev1.Node) (*cloudprovider.InstanceMetadata, error) {
	m, err := p.machineOf(ctx, node)
	if err != nil {
		return nil, err
	}
	out := &cloudprovider.InstanceMetadata{ProviderID: scheme + m.ID, InstanceType: m.Type, Zone: m.Zone, Region: m.Region}
	for _, a := range m.Internal {
		out.NodeAddresses = append(out.NodeAddresses, corev1.NodeAddress{Type: corev1.NodeInternalIP, Address: a.String()})
	}
	for _, a := range m.External {
		out.NodeAddresses = append(out.NodeAddresses, corev1.NodeAddress{Type: corev1.NodeExternalIP, Address: a.String()})
	}
	out.NodeAddresses = append(out.NodeAddresses, corev1.NodeAddress{Type: corev1.NodeHostName, Address: m.Name})
	return out, nil
}

// machineOf finds a Node's machine by its provider ID, or by its name if it has no ID yet. It
// returns [cloudprovider.InstanceNotFound] only if the cloud says so.
func (p *Provider) machineOf(ctx context.Context, node *corev1.Node) (cloud.Machine, error) {
	if node.Spec.ProviderID == "" {
		return p.machineNamed(ctx, node.Name)
	}
	id, ours := strings.CutPrefix(node.Spec.ProviderID, scheme)
	if !ours || id == "" {
		return cloud.Machine{}, fmt.Errorf("node %s: provider ID %q is not of this cloud", node.Name, node.Spec.ProviderID)
	}
	m, err := p.client.Machine(ctx, id)
	if errors.Is(err, cloud.ErrNotFound) {
		return m, fmt.Errorf("node %s: machine %s: %w", node.Name, id, cloudprovider.InstanceNotFound)
	}
	return m, err
}

func (p *Provider) machineNamed(ctx context.Context, name string) (cloud.Machine, error) {
	list, err := p.client.Machines(ctx, name)
	switch {
	case err != nil:
		return cloud.Machine{}, err
	case len(list) == 0:
		return cloud.Machine{}, fmt.Errorf("machine named %s: %w", name, cloudprovider.InstanceNotFound)
	case len(list) > 1:
		return cloud.Machine{}, fmt.Errorf("%d machines are named %s: names of nodes must be unique", len(list), name)
	}
	return list[0], nil
}
