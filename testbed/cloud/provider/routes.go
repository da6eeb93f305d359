package provider

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"strings"

	"k8s.io/apimachinery/pkg/types"
	cloudprovider "k8s.io/cloud-provider"

	"github.com/mootkube/moot/testbed/cloud"
)

// ListRoutes lists the cluster's routes. Those to a machine that is gone are black holes,
// which the route controller deletes.
func (p *Provider) ListRoutes(ctx context.Context, cluster string) ([]*cloudprovider.Route, error) {
	routes, err := p.client.Routes(ctx, cluster)
	if err != nil {
		return nil, err
	}
	machines, err := p.client.Machines(ctx, "")
	if err != nil {
		return nil, err
	}
	names := map[string]string{}
	for _, m := range machines {
		names[m.ID] = m.Name
	}
	var out []*cloudprovider.Route
	for _, r := range routes {
		name, there := names[r.Machine]
		out = append(out, &cloudprovider.Route{
			Name: r.Name, TargetNode: types.NodeName(name), DestinationCIDR: r.Destination.String(), Blackhole: !there,
		})
	}
	return out, nil
}

// CreateRoute routes the packets for a node's pods to its machine.
func (p *Provider) CreateRoute(ctx context.Context, cluster, _ string, route *cloudprovider.Route) error {
	destination, err := netip.ParsePrefix(route.DestinationCIDR)
	if err != nil {
		return fmt.Errorf("parse destination of the route to %s: %w", route.TargetNode, err)
	}
	m, err := p.machineNamed(ctx, string(route.TargetNode))
	if err != nil {
		return err
	}
	return p.client.PutRoute(ctx, cloud.Route{
		Name: routeName(cluster, destination), Cluster: cluster, Destination: destination, Machine: m.ID,
	})
}

// DeleteRoute deletes a route that [Provider.ListRoutes] returned.
func (p *Provider) DeleteRoute(ctx context.Context, _ string, route *cloudprovider.Route) error {
	err := p.client.DeleteRoute(ctx, route.Name)
	if errors.Is(err, cloud.ErrNotFound) {
		return nil
	}
	return err
}

// routeName is deterministic, so creating a route again does not duplicate it.
func routeName(cluster string, destination netip.Prefix) string {
	return cluster + "-" + strings.NewReplacer("/", "-", ":", "-", ".", "-").Replace(destination.String())
}
