// Package provider is a machine provider for node autoscaling. It powers on testbed machines when
// they are ordered and wipes them when they are deleted. It implements cluster-autoscaler's
// external gRPC protocol and serves as an example of it.
package provider

import (
	"context"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/mootkube/moot/sched/autoscale/externalgrpc"
)

const (
	// Group is the only group of machines that a [Provider] has.
	Group = "small"
	// scheme is the prefix of machine IDs. The rest is the name of the machine and its Node.
	scheme = "testbed://"
)

// Config configures a [Provider].
type Config struct {
	// Machines are the names of all machines. They are off at first.
	Machines []string
	// Start powers on a machine, which then joins the cluster by itself. Wipe powers it off and
	// erases its disk. They may be called for several machines at once.
	Start, Wipe func(ctx context.Context, machine string) error
	// Node is the template for a machine's Node, encoded by its Marshal method.
	Node []byte
	// A machine is removed after it has been unneeded for Unneeded, or if it has no Node after
	// Provision.
	Unneeded, Provision time.Duration
}

// Provider serves a cluster's autoscaler. Its exported methods, except Run and Break, implement the
// protocol.
type Provider struct {
	externalgrpc.UnimplementedCloudProviderServer
	cfg  Config
	work chan func(context.Context) // slow operations: start and wipe

	mu     sync.Mutex
	on     map[string]*machine // by name; all other machines are off
	broken string              // if not empty, the error for all scale-up requests
}

type machine struct {
	state externalgrpc.InstanceStatus_InstanceState
	err   error
}

// New returns a provider, which Run starts.
func New(cfg Config) *Provider {
	return &Provider{cfg: cfg, on: map[string]*machine{}, work: make(chan func(context.Context), 2*len(cfg.Machines))}
}

// Run serves until ctx ends, and returns once no machine is starting or being wiped.
func (p *Provider) Run(ctx context.Context, listener net.Listener) error {
	server := grpc.NewServer()
	externalgrpc.RegisterCloudProviderServer(server, p)
	var running sync.WaitGroup
	defer running.Wait()
	ended := make(chan error, 1)
	running.Go(func() { ended <- server.Serve(listener) })
	defer server.Stop()
	for {
		select {
		case <-ctx.Done():
			return nil
		case err := <-ended:
			return fmt.Errorf("serve provider: %w", err)
		case do := <-p.work:
			running.Go(func() { do(ctx) })
		}
	}
}

// Break makes all scale-up requests fail with a reason, until it is called with an empty one.
func (p *Provider) Break(why string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.broken = why
}

// Refresh implements the protocol, as do all methods below.
func (p *Provider) Refresh(context.Context, *externalgrpc.RefreshRequest) (*externalgrpc.RefreshResponse, error) {
	return &externalgrpc.RefreshResponse{}, nil
}

// NodeGroups lists the one group.
func (p *Provider) NodeGroups(context.Context, *externalgrpc.NodeGroupsRequest) (*externalgrpc.NodeGroupsResponse, error) {
	return &externalgrpc.NodeGroupsResponse{NodeGroups: []*externalgrpc.NodeGroup{p.group()}}, nil
}

func (p *Provider) group() *externalgrpc.NodeGroup {
	return &externalgrpc.NodeGroup{Id: Group, MaxSize: int32(len(p.cfg.Machines)), Debug: strings.Join(p.cfg.Machines, ", ")}
}

// NodeGroupForNode identifies nodes by name.
func (p *Provider) NodeGroupForNode(_ context.Context, r *externalgrpc.NodeGroupForNodeRequest) (*externalgrpc.NodeGroupForNodeResponse, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.on[r.GetNode().GetName()] == nil {
		return &externalgrpc.NodeGroupForNodeResponse{NodeGroup: &externalgrpc.NodeGroup{}}, nil
	}
	return &externalgrpc.NodeGroupForNodeResponse{NodeGroup: p.group()}, nil
}

// NodeGroupTargetSize counts the machines that are to stay.
func (p *Provider) NodeGroupTargetSize(context.Context, *externalgrpc.NodeGroupTargetSizeRequest) (*externalgrpc.NodeGroupTargetSizeResponse, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	var size int32
	for _, m := range p.on {
		if m.state != externalgrpc.InstanceStatus_instanceDeleting {
			size++
		}
	}
	return &externalgrpc.NodeGroupTargetSizeResponse{TargetSize: size}, nil
}

// NodeGroupNodes lists the machines that are not off.
func (p *Provider) NodeGroupNodes(context.Context, *externalgrpc.NodeGroupNodesRequest) (*externalgrpc.NodeGroupNodesResponse, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	answer := &externalgrpc.NodeGroupNodesResponse{}
	for name, m := range p.on {
		s := &externalgrpc.InstanceStatus{InstanceState: m.state}
		if m.err != nil {
			s.ErrorInfo = &externalgrpc.InstanceErrorInfo{ErrorCode: "failed", ErrorMessage: m.err.Error()}
		}
		answer.Instances = append(answer.Instances, &externalgrpc.Instance{Id: scheme + name, Status: s})
	}
	return answer, nil
}

// NodeGroupIncreaseSize switches machines on.
func (p *Provider) NodeGroupIncreaseSize(_ context.Context, r *externalgrpc.NodeGroupIncreaseSizeRequest) (*externalgrpc.NodeGroupIncreaseSizeResponse, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	off := slices.DeleteFunc(slices.Clone(p.cfg.Machines), func(name string) bool { return p.on[name] != nil })
	switch {
	case p.broken != "":
		return nil, status.Error(codes.ResourceExhausted, p.broken)
	case int(r.GetDelta()) < 1 || int(r.GetDelta()) > len(off):
		return nil, status.Errorf(codes.OutOfRange, "%d machines ordered, %d are off", r.GetDelta(), len(off))
	}
	for _, name := range off[:r.GetDelta()] {
		m := &machine{state: externalgrpc.InstanceStatus_instanceCreating}
		p.on[name] = m
		p.work <- func(ctx context.Context) {
			err := p.cfg.Start(ctx, name)
			p.mu.Lock()
			defer p.mu.Unlock()
			if m.state == externalgrpc.InstanceStatus_instanceCreating {
				m.state, m.err = externalgrpc.InstanceStatus_instanceRunning, err
			}
		}
	}
	return &externalgrpc.NodeGroupIncreaseSizeResponse{}, nil
}

// NodeGroupDeleteNodes wipes machines.
func (p *Provider) NodeGroupDeleteNodes(_ context.Context, r *externalgrpc.NodeGroupDeleteNodesRequest) (*externalgrpc.NodeGroupDeleteNodesResponse, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, node := range r.GetNodes() {
		name := strings.TrimPrefix(node.GetName(), scheme)
		m := p.on[name]
		if m == nil {
			return nil, status.Errorf(codes.NotFound, "machine %q is not on", name)
		}
		if m.state == externalgrpc.InstanceStatus_instanceDeleting && m.err == nil {
			continue
		}
		m.err, m.state = nil, externalgrpc.InstanceStatus_instanceDeleting
		p.work <- func(ctx context.Context) {
			err := p.cfg.Wipe(ctx, name)
			p.mu.Lock()
			defer p.mu.Unlock()
			if m.err = err; err == nil {
				delete(p.on, name)
			}
		}
	}
	return &externalgrpc.NodeGroupDeleteNodesResponse{}, nil
}

// NodeGroupDecreaseTargetSize has nothing to cancel, because every request gets a machine at once.
func (p *Provider) NodeGroupDecreaseTargetSize(context.Context, *externalgrpc.NodeGroupDecreaseTargetSizeRequest) (*externalgrpc.NodeGroupDecreaseTargetSizeResponse, error) {
	return nil, status.Error(codes.FailedPrecondition, "there are no orders without machines")
}

// NodeGroupTemplateNodeInfo returns the template for a new node.
func (p *Provider) NodeGroupTemplateNodeInfo(context.Context, *externalgrpc.NodeGroupTemplateNodeInfoRequest) (*externalgrpc.NodeGroupTemplateNodeInfoResponse, error) {
	return &externalgrpc.NodeGroupTemplateNodeInfoResponse{NodeBytes: p.cfg.Node}, nil
}

// NodeGroupGetOptions returns the timeouts.
func (p *Provider) NodeGroupGetOptions(context.Context, *externalgrpc.NodeGroupAutoscalingOptionsRequest) (*externalgrpc.NodeGroupAutoscalingOptionsResponse, error) {
	return &externalgrpc.NodeGroupAutoscalingOptionsResponse{NodeGroupAutoscalingOptions: &externalgrpc.NodeGroupAutoscalingOptions{
		ScaleDownUtilizationThreshold: 0.5,
		ScaleDownUnneededDuration:     durationpb.New(p.cfg.Unneeded), MaxNodeProvisionDuration: durationpb.New(p.cfg.Provision),
	}}, nil
}
