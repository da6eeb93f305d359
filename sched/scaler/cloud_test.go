package scaler

import (
	"context"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/mootkube/moot/sched/autoscale/externalgrpc"
)

// cloud is a machine provider with one group, "small", of 1 to 5 machines. The test decides when
// machines start and stop.
type cloud struct {
	externalgrpc.UnimplementedCloudProviderServer
	address string

	mu        sync.Mutex
	target    int32
	machines  []*externalgrpc.Instance
	calls     []string // mutating calls
	refusal   string   // error returned by mutating calls
	down      string   // error returned by all calls
	late      bool     // machines that are being deleted are reported as running
	provision time.Duration
}

// newCloud serves a cloud on loopback until the test ends.
func newCloud(t *testing.T, machines ...string) *cloud {
	t.Helper()
	c := &cloud{target: int32(len(machines)), provision: 15 * time.Minute}
	for _, m := range machines {
		c.set(m, externalgrpc.InstanceStatus_instanceRunning, "")
	}
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	c.address = listener.Addr().String()
	server := grpc.NewServer(grpc.UnaryInterceptor(c.serve))
	externalgrpc.RegisterCloudProviderServer(server, c)
	ended := make(chan error, 1)
	go func() { ended <- server.Serve(listener) }()
	t.Cleanup(func() {
		server.Stop()
		if err := <-ended; err != nil {
			t.Error(err)
		}
	})
	return c
}

func (c *cloud) serve(ctx context.Context, q any, info *grpc.UnaryServerInfo, handle grpc.UnaryHandler) (any, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.down != "" {
		return nil, status.Error(codes.Unavailable, c.down)
	}
	return handle(ctx, q)
}

// change modifies the cloud while it is serving.
func (c *cloud) change(change func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	change()
}

// set puts the named machine into a state.
func (c *cloud) set(name string, state externalgrpc.InstanceStatus_InstanceState, failure string) {
	c.off(name)
	s := &externalgrpc.InstanceStatus{InstanceState: state}
	if failure != "" {
		s.ErrorInfo = &externalgrpc.InstanceErrorInfo{ErrorCode: "failed", ErrorMessage: failure}
	}
	c.machines = append(c.machines, &externalgrpc.Instance{Id: "cloud://" + name, Status: s})
}

func (c *cloud) off(name string) {
	c.machines = slices.DeleteFunc(c.machines, func(i *externalgrpc.Instance) bool { return i.GetId() == "cloud://"+name })
}

// called returns and clears the recorded mutating calls.
func (c *cloud) called() string {
	c.mu.Lock()
	defer c.mu.Unlock()
	calls := strings.Join(c.calls, ", ")
	c.calls = nil
	return calls
}

func (c *cloud) call(text string) error {
	c.calls = append(c.calls, text)
	if c.refusal != "" {
		return status.Error(codes.ResourceExhausted, c.refusal)
	}
	return nil
}

func (c *cloud) NodeGroups(context.Context, *externalgrpc.NodeGroupsRequest) (*externalgrpc.NodeGroupsResponse, error) {
	return &externalgrpc.NodeGroupsResponse{NodeGroups: []*externalgrpc.NodeGroup{{Id: "small", MinSize: 1, MaxSize: 5}}}, nil
}

func (c *cloud) NodeGroupForNode(_ context.Context, q *externalgrpc.NodeGroupForNodeRequest) (*externalgrpc.NodeGroupForNodeResponse, error) {
	answer := &externalgrpc.NodeGroupForNodeResponse{}
	if slices.ContainsFunc(c.machines, func(i *externalgrpc.Instance) bool { return i.GetId() == q.GetNode().GetProviderID() }) {
		answer.NodeGroup = &externalgrpc.NodeGroup{Id: "small"}
	}
	return answer, nil
}

func (c *cloud) NodeGroupTargetSize(context.Context, *externalgrpc.NodeGroupTargetSizeRequest) (*externalgrpc.NodeGroupTargetSizeResponse, error) {
	return &externalgrpc.NodeGroupTargetSizeResponse{TargetSize: c.target}, nil
}

func (c *cloud) NodeGroupNodes(context.Context, *externalgrpc.NodeGroupNodesRequest) (*externalgrpc.NodeGroupNodesResponse, error) {
	return &externalgrpc.NodeGroupNodesResponse{Instances: c.machines}, nil
}

func (c *cloud) NodeGroupGetOptions(context.Context, *externalgrpc.NodeGroupAutoscalingOptionsRequest) (*externalgrpc.NodeGroupAutoscalingOptionsResponse, error) {
	return &externalgrpc.NodeGroupAutoscalingOptionsResponse{NodeGroupAutoscalingOptions: &externalgrpc.NodeGroupAutoscalingOptions{
		ScaleDownUtilizationThreshold: 0.5,
		MaxNodeProvisionDuration:      durationpb.New(c.provision),
	}}, nil
}

func (c *cloud) NodeGroupIncreaseSize(_ context.Context, q *externalgrpc.NodeGroupIncreaseSizeRequest) (*externalgrpc.NodeGroupIncreaseSizeResponse, error) {
	if err := c.call(fmt.Sprintf("order %d", q.GetDelta())); err != nil {
		return nil, err
	}
	c.target += q.GetDelta()
	return &externalgrpc.NodeGroupIncreaseSizeResponse{}, nil
}

func (c *cloud) NodeGroupDecreaseTargetSize(_ context.Context, q *externalgrpc.NodeGroupDecreaseTargetSizeRequest) (*externalgrpc.NodeGroupDecreaseTargetSizeResponse, error) {
	if err := c.call(fmt.Sprintf("cancel %d", -q.GetDelta())); err != nil {
		return nil, err
	}
	c.target += q.GetDelta()
	return &externalgrpc.NodeGroupDecreaseTargetSizeResponse{}, nil
}

func (c *cloud) NodeGroupDeleteNodes(_ context.Context, q *externalgrpc.NodeGroupDeleteNodesRequest) (*externalgrpc.NodeGroupDeleteNodesResponse, error) {
	for _, n := range q.GetNodes() {
		name := strings.TrimPrefix(n.GetProviderID(), "cloud://")
		if err := c.call("delete " + name); err != nil {
			return nil, err
		}
		c.target--
		if !c.late {
			c.set(name, externalgrpc.InstanceStatus_instanceDeleting, "")
		}
	}
	return &externalgrpc.NodeGroupDeleteNodesResponse{}, nil
}
