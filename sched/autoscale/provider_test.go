package autoscale

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"math"
	"net"
	"path"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/durationpb"
	corev1 "k8s.io/api/core/v1"

	"github.com/mootkube/moot/sched/autoscale/externalgrpc"
)

// cloud is a provider with one group, "small". By default it does not implement the optional
// methods.
type cloud struct {
	externalgrpc.UnimplementedCloudProviderServer
	group     *externalgrpc.NodeGroup
	target    int32
	instances []*externalgrpc.Instance
	member    string                                    // the name of the only node in the group
	answers   map[string]func() error                   // by method; a non-nil error replaces the usual response
	calls     []string                                  // mutating calls
	template  *corev1.Node                              // nil: not implemented
	options   *externalgrpc.NodeGroupAutoscalingOptions // nil: not implemented
}

func newCloud() *cloud {
	return &cloud{
		group: &externalgrpc.NodeGroup{Id: "small", MinSize: 1, MaxSize: 5}, target: 1, member: "n1",
		instances: []*externalgrpc.Instance{{Id: "cloud://n1", Status: &externalgrpc.InstanceStatus{InstanceState: externalgrpc.InstanceStatus_instanceRunning}}},
		answers:   map[string]func() error{},
	}
}

func (c *cloud) answer(ctx context.Context, q any, info *grpc.UnaryServerInfo, handle grpc.UnaryHandler) (any, error) {
	if answer := c.answers[path.Base(info.FullMethod)]; answer != nil {
		if err := answer(); err != nil {
			return nil, err
		}
	}
	return handle(ctx, q)
}

func (c *cloud) Refresh(context.Context, *externalgrpc.RefreshRequest) (*externalgrpc.RefreshResponse, error) {
	return &externalgrpc.RefreshResponse{}, nil
}

func (c *cloud) NodeGroups(context.Context, *externalgrpc.NodeGroupsRequest) (*externalgrpc.NodeGroupsResponse, error) {
	return &externalgrpc.NodeGroupsResponse{NodeGroups: []*externalgrpc.NodeGroup{c.group}}, nil
}

func (c *cloud) NodeGroupForNode(_ context.Context, q *externalgrpc.NodeGroupForNodeRequest) (*externalgrpc.NodeGroupForNodeResponse, error) {
	if q.GetNode().GetName() == c.member {
		return &externalgrpc.NodeGroupForNodeResponse{NodeGroup: c.group}, nil
	}
	return &externalgrpc.NodeGroupForNodeResponse{}, nil
}

func (c *cloud) NodeGroupTargetSize(context.Context, *externalgrpc.NodeGroupTargetSizeRequest) (*externalgrpc.NodeGroupTargetSizeResponse, error) {
	return &externalgrpc.NodeGroupTargetSizeResponse{TargetSize: c.target}, nil
}

func (c *cloud) NodeGroupNodes(context.Context, *externalgrpc.NodeGroupNodesRequest) (*externalgrpc.NodeGroupNodesResponse, error) {
	return &externalgrpc.NodeGroupNodesResponse{Instances: c.instances}, nil
}

func (c *cloud) NodeGroupTemplateNodeInfo(context.Context, *externalgrpc.NodeGroupTemplateNodeInfoRequest) (*externalgrpc.NodeGroupTemplateNodeInfoResponse, error) {
	if c.template == nil {
		return nil, status.Error(codes.Unimplemented, "no templates")
	}
	text, err := c.template.Marshal()
	return &externalgrpc.NodeGroupTemplateNodeInfoResponse{NodeBytes: text}, err
}

func (c *cloud) NodeGroupGetOptions(context.Context, *externalgrpc.NodeGroupAutoscalingOptionsRequest) (*externalgrpc.NodeGroupAutoscalingOptionsResponse, error) {
	if c.options == nil {
		return nil, status.Error(codes.Unimplemented, "no options")
	}
	return &externalgrpc.NodeGroupAutoscalingOptionsResponse{NodeGroupAutoscalingOptions: c.options}, nil
}

func (c *cloud) NodeGroupIncreaseSize(_ context.Context, q *externalgrpc.NodeGroupIncreaseSizeRequest) (*externalgrpc.NodeGroupIncreaseSizeResponse, error) {
	c.calls = append(c.calls, fmt.Sprintf("%s %+d", q.GetId(), q.GetDelta()))
	return &externalgrpc.NodeGroupIncreaseSizeResponse{}, nil
}

func (c *cloud) NodeGroupDecreaseTargetSize(_ context.Context, q *externalgrpc.NodeGroupDecreaseTargetSizeRequest) (*externalgrpc.NodeGroupDecreaseTargetSizeResponse, error) {
	c.calls = append(c.calls, fmt.Sprintf("%s %+d", q.GetId(), q.GetDelta()))
	return &externalgrpc.NodeGroupDecreaseTargetSizeResponse{}, nil
}

func (c *cloud) NodeGroupDeleteNodes(_ context.Context, q *externalgrpc.NodeGroupDeleteNodesRequest) (*externalgrpc.NodeGroupDeleteNodesResponse, error) {
	for _, n := range q.GetNodes() {
		c.calls = append(c.calls, fmt.Sprintf("%s delete %s %s", q.GetId(), n.GetProviderID(), n.GetName()))
	}
	return &externalgrpc.NodeGroupDeleteNodesResponse{}, nil
}

// serve starts the cloud on loopback, and returns a Provider that calls it.
func serve(t *testing.T, c *cloud, client *tls.Config, options ...grpc.ServerOption) *Provider {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	server := grpc.NewServer(append(options, grpc.UnaryInterceptor(c.answer))...)
	externalgrpc.RegisterCloudProviderServer(server, c)
	ended := make(chan error, 1)
	go func() { ended <- server.Serve(listener) }()
	t.Cleanup(func() {
		server.Stop()
		if err := <-ended; err != nil {
			t.Error(err)
		}
	})
	return connect(t, Settings{Address: listener.Addr().String(), TLS: client})
}

func connect(t *testing.T, s Settings) *Provider {
	t.Helper()
	p, err := NewProvider(s)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := p.Close(); err != nil {
			t.Error(err)
		}
	})
	return p
}

func TestGroups(t *testing.T) {
	nodes := []*corev1.Node{node("n0", ""), node("n1", "4 8Gi ready")}
	c := newCloud()
	groups, err := serve(t, c, nil).Groups(t.Context(), nodes)
	if err != nil || len(groups) != 1 {
		t.Fatalf("%+v, %v", groups, err)
	}
	g := groups[0]
	if g.ID != "small" || g.Min != 1 || g.Max != 5 || g.Target != 1 || fmt.Sprint(g.Nodes) != "map[n1:true]" || g.Options != DefaultOptions() {
		t.Errorf("%+v", g)
	}
	if g.Machine(nodes[1]) == nil || g.Machine(nodes[0]) != nil {
		t.Errorf("machines %+v", g.Instances)
	}
	if g.Template == nil || g.Template.Status.Allocatable.Cpu().String() != "4" {
		t.Errorf("the existing node is the template for a new one: %+v", g.Template)
	}
}

// TestOrders checks which requests reach the provider.
func TestOrders(t *testing.T) {
	c := newCloud()
	p := serve(t, c, nil)
	if err := errors.Join(p.Order(t.Context(), "small", 2), p.Cancel(t.Context(), "small", 1), p.Delete(t.Context(), "small", node("n1", "")), p.DeleteInstance(t.Context(), "small", "cloud://x")); err != nil {
		t.Fatal(err)
	}
	if got := strings.Join(c.calls, "; "); got != "small +2; small -1; small delete cloud://n1 n1; small delete cloud://x cloud://x" {
		t.Error(got)
	}
}

func TestFailures(t *testing.T) {
	refuse := func(code codes.Code, text string) func() error {
		return func() error { return status.Error(code, text) }
	}
	for _, tt := range []struct {
		method string
		answer func() error
		err    string
	}{
		{"Refresh", refuse(codes.Unimplemented, ""), ""},
		{"Refresh", refuse(codes.Internal, "quota exceeded"), "refresh: quota exceeded"},
		{"NodeGroups", refuse(codes.Unauthenticated, "who are you?"), "list groups: who are you?"},
		{"NodeGroups", refuse(codes.Unimplemented, ""), "list groups: unsupported operation"},
		{"NodeGroupForNode", refuse(codes.Internal, "no"), "group of n1: no"},
		{"NodeGroupTargetSize", refuse(codes.Internal, "no"), "group small: size: no"},
		{"NodeGroupNodes", refuse(codes.Internal, "no"), "group small: machines: no"},
		{"NodeGroupTemplateNodeInfo", refuse(codes.Internal, "no"), "group small: template: no"},
		{"NodeGroupGetOptions", refuse(codes.Internal, "no"), "group small: options: no"},
	} {
		t.Run(tt.method, func(t *testing.T) {
			c := newCloud()
			c.answers[tt.method] = tt.answer
			if _, err := serve(t, c, nil).Groups(t.Context(), []*corev1.Node{node("n1", "")}); !says(err, tt.err) {
				t.Error(err)
			}
		})
	}
}

func TestSlowProvider(t *testing.T) {
	c, served := newCloud(), make(chan struct{})
	c.answers["NodeGroups"] = func() error { <-served; return nil }
	p := serve(t, c, nil)
	defer close(served)
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Millisecond)
	defer cancel()
	if _, err := p.Groups(ctx, nil); !says(err, "no answer within") {
		t.Error(err)
	}
}

func TestNonsense(t *testing.T) {
	for _, tt := range []struct {
		name   string
		change func(*cloud)
		err    string
	}{
		{"negative size", func(c *cloud) { c.target = -1 }, "group small: its provider says 1 machines of -1, between 1 and 5: that cannot be"},
		{"huge size", func(c *cloud) { c.target = math.MaxInt32 }, "that cannot be"},
		{"no limit", func(c *cloud) { c.group.MaxSize = math.MaxInt32 }, "that cannot be"},
		{"minimum above maximum", func(c *cloud) { c.group.MinSize = 6 }, "that cannot be"},
		{"no name", func(c *cloud) { c.group.Id = "" }, "that cannot be"},
		{"too many machines", func(c *cloud) {
			for i := range maxMachines {
				c.instances = append(c.instances, &externalgrpc.Instance{Id: fmt.Sprint(i)})
			}
		}, "that cannot be"},
		{"utilization in percent", func(c *cloud) {
			c.options = &externalgrpc.NodeGroupAutoscalingOptions{ScaleDownUtilizationThreshold: 50}
		}, "its provider sets a utilization of 50 and times of 10m0s and 15m0s: that cannot be"},
		{"utilization that is no number", func(c *cloud) {
			c.options = &externalgrpc.NodeGroupAutoscalingOptions{ScaleDownUtilizationThreshold: math.NaN()}
		}, "utilization of NaN"},
		{"time before now", func(c *cloud) {
			c.options = &externalgrpc.NodeGroupAutoscalingOptions{MaxNodeProvisionDuration: durationpb.New(-time.Second)}
		}, "that cannot be"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			c := newCloud()
			tt.change(c)
			if _, err := serve(t, c, nil).Groups(t.Context(), nil); !says(err, tt.err) {
				t.Error(err)
			}
		})
	}
}

// A machine without an ID would match every node that has no provider ID.
func TestMachinesWithoutIDs(t *testing.T) {
	c := newCloud()
	c.instances = []*externalgrpc.Instance{{}}
	groups, err := serve(t, c, nil).Groups(t.Context(), nil)
	if err != nil || len(groups) != 1 || len(groups[0].Instances) != 0 {
		t.Errorf("%+v, %v", groups, err)
	}
}

func TestOptions(t *testing.T) {
	c := newCloud()
	c.options = &externalgrpc.NodeGroupAutoscalingOptions{ScaleDownUtilizationThreshold: 0.7, ScaleDownUnneededDuration: durationpb.New(time.Hour)}
	groups, err := serve(t, c, nil).Groups(t.Context(), nil)
	if want := (Options{Utilization: 0.7, Unneeded: time.Hour, Provision: 15 * time.Minute}); err != nil || groups[0].Options != want {
		t.Errorf("%+v, %v", groups, err)
	}
}

func TestTemplates(t *testing.T) {
	c := newCloud()
	p := serve(t, c, nil)
	template := func(nodes ...*corev1.Node) *corev1.Node {
		t.Helper()
		groups, err := p.Groups(t.Context(), nodes)
		if err != nil {
			t.Fatal(err)
		}
		return groups[0].Template
	}
	if got := template(node("n1", "4 8Gi")); got != nil {
		t.Errorf("a node that is not ready was used as the template: %+v", got)
	}
	pressed := node("n1", "4 8Gi ready")
	pressed.Spec.Taints = []corev1.Taint{{Key: corev1.TaintNodeMemoryPressure, Effect: corev1.TaintEffectNoSchedule}, {Key: "gpu", Effect: corev1.TaintEffectNoSchedule}}
	if got := template(pressed); got == nil || len(got.Spec.Taints) != 1 || got.Spec.Taints[0].Key != "gpu" {
		t.Errorf("template %+v, want the gpu taint only, without memory pressure", got)
	}
	if len(pressed.Spec.Taints) != 2 {
		t.Error("the informer's Node was changed")
	}
	c.template = &corev1.Node{}
	c.template.Status.Capacity = node("", "2 4Gi").Status.Capacity
	if got := template(pressed); got == nil || got.Status.Allocatable.Cpu().String() != "2" {
		t.Errorf("template %+v, want the provider's template", got)
	}
}

func TestEncryption(t *testing.T) {
	a, other := newAuthority(t), newAuthority(t)
	cert, key := a.issue(t)
	pair, err := tls.X509KeyPair([]byte(cert), []byte(key))
	if err != nil {
		t.Fatal(err)
	}
	clients := x509.NewCertPool()
	clients.AddCert(a.cert)
	server := grpc.Creds(credentials.NewTLS(&tls.Config{
		MinVersion: tls.VersionTLS13, Certificates: []tls.Certificate{pair}, ClientCAs: clients, ClientAuth: tls.RequireAndVerifyClientCert,
	}))
	for _, tt := range []struct {
		name, ca, cert, key string
		err                 string
	}{
		{"both sides have one", a.pem, cert, key, ""},
		{"the provider's is of another authority", other.pem, cert, key, "certificate signed by unknown authority"},
		{"no certificate for the client", a.pem, "", "", "refresh: "}, // the error depends on how the server closes the connection
		{"no encryption", "", "", "", "refresh: "},
	} {
		t.Run(tt.name, func(t *testing.T) {
			s, err := settingsOf("address", "127.0.0.1:1", "ca.crt", tt.ca, "tls.crt", tt.cert, "tls.key", tt.key)
			if err != nil {
				t.Fatal(err)
			}
			if _, err := serve(t, newCloud(), s.TLS, server).Groups(t.Context(), nil); !says(err, tt.err) {
				t.Error(err)
			}
		})
	}
}

// Nothing listens at the address, or the server is not a provider.
func TestWrongAddress(t *testing.T) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	p := connect(t, Settings{Address: listener.Addr().String()})
	if err := listener.Close(); err != nil {
		t.Fatal(err)
	}
	if _, err := p.Groups(t.Context(), nil); !says(err, "connection refused") {
		t.Error(err)
	}
}
