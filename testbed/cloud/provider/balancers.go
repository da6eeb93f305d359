package provider

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"strings"

	corev1 "k8s.io/api/core/v1"
	cloudprovider "k8s.io/cloud-provider"

	"github.com/mootkube/moot/testbed/cloud"
)

// GetLoadBalancerName returns the name of the Service's load balancer, which is based on its UID.
func (p *Provider) GetLoadBalancerName(_ context.Context, _ string, service *corev1.Service) string {
	return cloudprovider.DefaultLoadBalancerName(service)
}

// GetLoadBalancer returns the address of the Service's load balancer, if it has one.
func (p *Provider) GetLoadBalancer(ctx context.Context, cluster string, service *corev1.Service) (*corev1.LoadBalancerStatus, bool, error) {
	b, err := p.client.LoadBalancer(ctx, p.GetLoadBalancerName(ctx, cluster, service))
	if errors.Is(err, cloud.ErrNotFound) {
		return nil, false, nil
	}
	if err != nil {
		return nil, false, err
	}
	return statusOf(b), true, nil
}

// EnsureLoadBalancer creates or updates the Service's load balancer, and returns its address.
func (p *Provider) EnsureLoadBalancer(ctx context.Context, cluster string, service *corev1.Service, nodes []*corev1.Node) (*corev1.LoadBalancerStatus, error) {
	want, err := p.balancerOf(ctx, cluster, service, nodes)
	if err != nil {
		return nil, err
	}
	b, err := p.client.PutLoadBalancer(ctx, want)
	if err != nil {
		return nil, err
	}
	return statusOf(b), nil
}

// UpdateLoadBalancer updates the load balancer's nodes.
func (p *Provider) UpdateLoadBalancer(ctx context.Context, cluster string, service *corev1.Service, nodes []*corev1.Node) error {
	_, err := p.EnsureLoadBalancer(ctx, cluster, service, nodes)
	return err
}

// EnsureLoadBalancerDeleted deletes the Service's load balancer if there is one.
func (p *Provider) EnsureLoadBalancerDeleted(ctx context.Context, cluster string, service *corev1.Service) error {
	err := p.client.DeleteLoadBalancer(ctx, p.GetLoadBalancerName(ctx, cluster, service))
	if errors.Is(err, cloud.ErrNotFound) {
		return nil
	}
	return err
}

func statusOf(b cloud.LoadBalancer) *corev1.LoadBalancerStatus {
	return &corev1.LoadBalancerStatus{Ingress: []corev1.LoadBalancerIngress{{IP: b.Address.String()}}}
}

// balancerOf returns the desired load balancer for a Service. It omits nodes whose machine is gone.
func (p *Provider) balancerOf(ctx context.Context, cluster string, service *corev1.Service, nodes []*corev1.Node) (cloud.LoadBalancer, error) {
	b := cloud.LoadBalancer{Name: p.GetLoadBalancerName(ctx, cluster, service), Machines: []string{}}
	for _, port := range service.Spec.Ports {
		if port.NodePort == 0 {
			return b, fmt.Errorf("port %d has no node port, which this cloud forwards to", port.Port)
		}
		b.Ports = append(b.Ports, cloud.Port{
			Protocol: strings.ToLower(string(cmp.Or(port.Protocol, corev1.ProtocolTCP))), Port: port.Port, NodePort: port.NodePort,
		})
	}
	for _, text := range service.Spec.LoadBalancerSourceRanges {
		source, err := netip.ParsePrefix(strings.TrimSpace(text))
		if err != nil {
			return b, fmt.Errorf("parse loadBalancerSourceRanges: %w", err)
		}
		b.Sources = append(b.Sources, source)
	}
	for _, node := range nodes {
		m, err := p.machineOf(ctx, node)
		if errors.Is(err, cloudprovider.InstanceNotFound) {
			continue
		}
		if err != nil {
			return b, err
		}
		b.Machines = append(b.Machines, m.ID)
	}
	return b, nil
}
