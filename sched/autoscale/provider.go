package autoscale

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/durationpb"
	corev1 "k8s.io/api/core/v1"
	cloudproviderapi "k8s.io/cloud-provider/api"

	"github.com/mootkube/moot/sched/autoscale/externalgrpc"
)

const (
	// callTimeout bounds each call of a provider.
	callTimeout = 10 * time.Second
	// maxMachines is more than a cluster can have. It keeps a wrong answer from being
	// simulated.
	maxMachines = 1000
)

// Provider is where machines come from: a server that speaks cluster-autoscaler's external
// gRPC protocol. Its calls take callTimeout at most.
type Provider struct {
	conn   *grpc.ClientConn
	client externalgrpc.CloudProviderClient
}

// NewProvider returns a provider. It connects when it is first called; close it after use.
func NewProvider(s Settings) (*Provider, error) {
	security := insecure.NewCredentials()
	if s.TLS != nil {
		security = credentials.NewTLS(s.TLS)
	}
	conn, err := grpc.NewClient(s.Address, grpc.WithTransportCredentials(security))
	if err != nil {
		return nil, fmt.Errorf("connect to provider %s: %w", s.Address, err)
	}
	return &Provider{conn: conn, client: externalgrpc.NewCloudProviderClient(conn)}, nil
}

// Close ends the connection.
func (p *Provider) Close() error { return p.conn.Close() }

// call makes one call, and turns a failure into a readable error.
func call[Q, A any](ctx context.Context, what string, do func(context.Context, *Q, ...grpc.CallOption) (*A, error), q *Q) (*A, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	end, _ := ctx.Deadline()
	answer, err := do(ctx, q)
	switch {
	case err == nil:
		return answer, nil
	case status.Code(err) == codes.Unimplemented:
		return nil, fmt.Errorf("%s: %w", what, errors.ErrUnsupported)
	case ctx.Err() != nil || !time.Now().Before(end): // the server may notice the deadline first
		return nil, fmt.Errorf("%s: no answer within %s", what, callTimeout)
	}
	return nil, fmt.Errorf("%s: %s", what, status.Convert(err).Message())
}

// Groups returns the provider's groups, and which of the nodes belong to each.
func (p *Provider) Groups(ctx context.Context, nodes []*corev1.Node) ([]Group, error) {
	if _, err := call(ctx, "refresh", p.client.Refresh, &externalgrpc.RefreshRequest{}); err != nil && !errors.Is(err, errors.ErrUnsupported) {
		return nil, err
	}
	list, err := call(ctx, "list groups", p.client.NodeGroups, &externalgrpc.NodeGroupsRequest{})
	if err != nil {
		return nil, err
	}
	members := map[string]map[string]bool{}
	for _, node := range nodes {
		answer, err := call(ctx, "group of "+node.Name, p.client.NodeGroupForNode, &externalgrpc.NodeGroupForNodeRequest{Node: nodeOf(node)})
		if err != nil {
			return nil, err
		}
		id := answer.GetNodeGroup().GetId()
		if members[id] == nil {
			members[id] = map[string]bool{}
		}
		members[id][node.Name] = true
	}
	var groups []Group
	for _, g := range list.GetNodeGroups() {
		group := Group{ID: g.GetId(), Min: int(g.GetMinSize()), Max: int(g.GetMaxSize()), Nodes: members[g.GetId()]}
		if err := p.complete(ctx, &group, nodes); err != nil {
			return nil, fmt.Errorf("group %s: %w", group.ID, err)
		}
		groups = append(groups, group)
	}
	slices.SortFunc(groups, func(a, b Group) int { return cmp.Compare(a.ID, b.ID) })
	return groups, nil
}

// complete fetches a group's size, machines, options and template.
func (p *Provider) complete(ctx context.Context, g *Group, nodes []*corev1.Node) error {
	size, err := call(ctx, "size", p.client.NodeGroupTargetSize, &externalgrpc.NodeGroupTargetSizeRequest{Id: g.ID})
	if err != nil {
		return err
	}
	g.Target = int(size.GetTargetSize())
	machines, err := call(ctx, "machines", p.client.NodeGroupNodes, &externalgrpc.NodeGroupNodesRequest{Id: g.ID})
	if err != nil {
		return err
	}
	for _, m := range machines.GetInstances() {
		if m.GetId() == "" { // at most a placeholder for an order
			continue
		}
		state := m.GetStatus()
		instance := Instance{
			ID:       m.GetId(),
			Creating: state.GetInstanceState() == externalgrpc.InstanceStatus_instanceCreating,
			Deleting: state.GetInstanceState() == externalgrpc.InstanceStatus_instanceDeleting,
		}
		if e := state.GetErrorInfo(); e.GetErrorCode() != "" {
			instance.Error = e.GetErrorCode() + ": " + e.GetErrorMessage()
		}
		g.Instances = append(g.Instances, instance)
	}
	if g.ID == "" || g.Min < 0 || g.Max < g.Min || g.Max > maxMachines || g.Target < 0 || g.Target > maxMachines || len(g.Instances) > maxMachines {
		return fmt.Errorf("its provider says %d machines of %d, between %d and %d: that cannot be", len(g.Instances), g.Target, g.Min, g.Max)
	}
	if g.Options, err = p.options(ctx, g.ID); err != nil {
		return err
	}
	g.Template, err = p.template(ctx, g, nodes)
	return err
}

func (p *Provider) options(ctx context.Context, group string) (Options, error) {
	o := DefaultOptions()
	answer, err := call(ctx, "options", p.client.NodeGroupGetOptions, &externalgrpc.NodeGroupAutoscalingOptionsRequest{
		Id: group, Defaults: &externalgrpc.NodeGroupAutoscalingOptions{
			ScaleDownUtilizationThreshold: o.Utilization, ScaleDownUnneededDuration: durationpb.New(o.Unneeded), MaxNodeProvisionDuration: durationpb.New(o.Provision),
		},
	})
	if err != nil && !errors.Is(err, errors.ErrUnsupported) {
		return o, err
	}
	set := answer.GetNodeGroupAutoscalingOptions()
	if set != nil {
		o.Utilization = set.GetScaleDownUtilizationThreshold() // 0 keeps every node
	}
	o.Unneeded = cmp.Or(set.GetScaleDownUnneededDuration().AsDuration(), o.Unneeded)
	o.Provision = cmp.Or(set.GetMaxNodeProvisionDuration().AsDuration(), o.Provision)
	if !(o.Utilization >= 0 && o.Utilization <= 1) || o.Unneeded < 0 || o.Provision < 0 { // also rejects NaN
		return o, fmt.Errorf("its provider sets a utilization of %g and times of %s and %s: that cannot be", o.Utilization, o.Unneeded, o.Provision)
	}
	return o, nil
}

// template returns a model for the group's new Nodes. It comes from the provider, or else from an
// existing Node. It is nil if there is neither.
func (p *Provider) template(ctx context.Context, g *Group, nodes []*corev1.Node) (*corev1.Node, error) {
	answer, err := call(ctx, "template", p.client.NodeGroupTemplateNodeInfo, &externalgrpc.NodeGroupTemplateNodeInfoRequest{Id: g.ID})
	if err != nil && !errors.Is(err, errors.ErrUnsupported) {
		return nil, err
	}
	if text := slices.Concat(answer.GetNodeInfo(), answer.GetNodeBytes()); len(text) > 0 {
		node := &corev1.Node{}
		if err := node.Unmarshal(text); err != nil {
			return nil, fmt.Errorf("decode template: %w", err)
		}
		return fresh(node), nil
	}
	for _, node := range nodes {
		if g.Nodes[node.Name] && ready(node) && !Removing(node) {
			return fresh(node.DeepCopy()), nil
		}
	}
	return nil, nil
}

// fresh reduces a template to the properties of any ready node in its group.
func fresh(node *corev1.Node) *corev1.Node {
	node.Spec.Unschedulable, node.UID = false, ""
	// Kubernetes' own taints describe the current state of one node.
	node.Spec.Taints = slices.DeleteFunc(node.Spec.Taints, func(t corev1.Taint) bool {
		return strings.HasPrefix(t.Key, "node.kubernetes.io/") || t.Key == cloudproviderapi.TaintExternalCloudProvider
	})
	if node.Status.Allocatable == nil {
		node.Status.Allocatable = node.Status.Capacity
	}
	return node
}

// Order asks for new machines.
func (p *Provider) Order(ctx context.Context, group string, count int) error {
	_, err := call(ctx, "order machines", p.client.NodeGroupIncreaseSize, &externalgrpc.NodeGroupIncreaseSizeRequest{Id: group, Delta: int32(count)})
	return err
}

// Cancel cancels orders that have no machine yet.
func (p *Provider) Cancel(ctx context.Context, group string, count int) error {
	_, err := call(ctx, "cancel an order", p.client.NodeGroupDecreaseTargetSize, &externalgrpc.NodeGroupDecreaseTargetSizeRequest{Id: group, Delta: -int32(count)})
	return err
}

// Delete deletes the machine of a node.
func (p *Provider) Delete(ctx context.Context, group string, node *corev1.Node) error {
	return p.delete(ctx, group, nodeOf(node))
}

// DeleteInstance deletes a machine that has no Node.
func (p *Provider) DeleteInstance(ctx context.Context, group, id string) error {
	return p.delete(ctx, group, &externalgrpc.ExternalGrpcNode{ProviderID: id, Name: id})
}

func (p *Provider) delete(ctx context.Context, group string, node *externalgrpc.ExternalGrpcNode) error {
	_, err := call(ctx, "delete machine of "+node.GetName(), p.client.NodeGroupDeleteNodes, &externalgrpc.NodeGroupDeleteNodesRequest{Id: group, Nodes: []*externalgrpc.ExternalGrpcNode{node}})
	return err
}

func nodeOf(node *corev1.Node) *externalgrpc.ExternalGrpcNode {
	return &externalgrpc.ExternalGrpcNode{ProviderID: node.Spec.ProviderID, Name: node.Name, Labels: node.Labels, Annotations: node.Annotations}
}
