package provider

import (
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	cloudprovider "k8s.io/cloud-provider"

	"github.com/mootkube/moot/testbed/cloud"
)

// cluster is the cluster name that the controllers pass.
const cluster = "kubernetes"

// sample returns a cloud with two machines, wrapped in the test's middleware.
func sample(t *testing.T, before func(http.Handler) http.Handler) (*Provider, *cloud.Client) {
	t.Helper()
	handler := http.Handler(cloud.NewServer(netip.MustParsePrefix("198.51.100.0/30")))
	direct := httptest.NewServer(handler)
	t.Cleanup(direct.Close)
	if before != nil {
		handler = before(handler)
	}
	server := httptest.NewServer(handler)
	t.Cleanup(server.Close)
	owner, err := cloud.NewClient(direct.URL, &http.Client{Timeout: 10 * time.Second})
	if err != nil {
		t.Fatal(err)
	}
	for i, name := range []string{"n1", "n2"} {
		err := owner.PutMachine(t.Context(), cloud.Machine{
			ID: fmt.Sprintf("m-%d", i+1), Name: name, Type: "small", Zone: "a", Region: "west", Power: cloud.On,
			Internal: []netip.Addr{netip.AddrFrom4([4]byte{192, 0, 2, byte(i + 1)})},
			External: []netip.Addr{netip.AddrFrom4([4]byte{203, 0, 113, byte(i + 1)})},
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	p, err := New(strings.NewReader("url: " + server.URL + "\ntimeout: 100ms"))
	if err != nil {
		t.Fatal(err)
	}
	return p, owner
}

func node(name, providerID string) *corev1.Node {
	return &corev1.Node{ObjectMeta: metav1.ObjectMeta{Name: name}, Spec: corev1.NodeSpec{ProviderID: providerID}}
}

func TestMetadata(t *testing.T) {
	p, _ := sample(t, nil)
	for _, n := range []*corev1.Node{node("n2", ""), node("renamed", "sample://m-2")} {
		m, err := p.InstanceMetadata(t.Context(), n)
		if err != nil {
			t.Fatal(err)
		}
		got := fmt.Sprint(m.ProviderID, " ", m.InstanceType, " ", m.Zone, " ", m.Region, " ", m.NodeAddresses)
		want := "sample://m-2 small a west [{InternalIP 192.0.2.2} {ExternalIP 203.0.113.2} {Hostname n2}]"
		if got != want {
			t.Errorf("node %s: %s, want %s", n.Name, got, want)
		}
	}
}

func TestPower(t *testing.T) {
	p, owner := sample(t, nil)
	n := node("n1", "sample://m-1")
	m, err := owner.Machine(t.Context(), "m-1")
	if err != nil {
		t.Fatal(err)
	}
	for _, power := range []cloud.Power{cloud.On, cloud.Off} {
		m.Power = power
		if err := owner.PutMachine(t.Context(), m); err != nil {
			t.Fatal(err)
		}
		if off, err := p.InstanceShutdown(t.Context(), n); err != nil || off != (power == cloud.Off) {
			t.Errorf("power %s: shut down %v, %v", power, off, err)
		}
		if exists, err := p.InstanceExists(t.Context(), n); err != nil || !exists {
			t.Errorf("power %s: exists %v, %v", power, exists, err)
		}
	}
}

func TestGoneMachine(t *testing.T) {
	p, owner := sample(t, nil)
	if err := owner.DeleteMachine(t.Context(), "m-1"); err != nil {
		t.Fatal(err)
	}
	for _, n := range []*corev1.Node{node("n1", ""), node("n1", "sample://m-1")} {
		if exists, err := p.InstanceExists(t.Context(), n); err != nil || exists {
			t.Errorf("provider ID %q: exists %v, %v", n.Spec.ProviderID, exists, err)
		}
		if _, err := p.InstanceMetadata(t.Context(), n); !errors.Is(err, cloudprovider.InstanceNotFound) {
			t.Errorf("provider ID %q: error %v", n.Spec.ProviderID, err)
		}
	}
}

// A Node is deleted when its machine is reported missing, so only the cloud's own response may
// report that.
func TestErrorsAreNoGoneMachines(t *testing.T) {
	status := func(code int) func(http.Handler) http.Handler {
		return func(http.Handler) http.Handler {
			return http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { http.Error(w, "of a proxy", code) })
		}
	}
	for name, before := range map[string]func(http.Handler) http.Handler{
		"an error of the cloud":     status(http.StatusInternalServerError),
		"another server's 404":      status(http.StatusNotFound),
		"an answer that is no JSON": status(http.StatusOK),
		"no answer in time": func(http.Handler) http.Handler {
			return http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() })
		},
	} {
		t.Run(name, func(t *testing.T) {
			p, _ := sample(t, before)
			for _, n := range []*corev1.Node{node("n1", ""), node("n1", "sample://m-1")} {
				if _, err := p.InstanceExists(t.Context(), n); err == nil {
					t.Errorf("provider ID %q: no error", n.Spec.ProviderID)
				}
			}
		})
	}
	p, owner := sample(t, nil)
	if _, err := p.InstanceExists(t.Context(), node("n1", "other://m-1")); err == nil {
		t.Error("a machine of another cloud: no error")
	}
	err := owner.PutMachine(t.Context(), cloud.Machine{ID: "m-3", Name: "n1", Internal: []netip.Addr{netip.MustParseAddr("192.0.2.3")}})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := p.InstanceExists(t.Context(), node("n1", "")); err == nil || !strings.Contains(err.Error(), "2 machines are named n1") {
		t.Errorf("two machines with the same name: error %v", err)
	}
}

func service(uid string) *corev1.Service {
	return &corev1.Service{
		ObjectMeta: metav1.ObjectMeta{Name: "web", UID: types.UID(uid)},
		Spec: corev1.ServiceSpec{
			Ports:                    []corev1.ServicePort{{Port: 80, NodePort: 30080}},
			LoadBalancerSourceRanges: []string{"192.0.2.0/24"},
		},
	}
}

func TestLoadBalancer(t *testing.T) {
	p, owner := sample(t, nil)
	web := service("web")
	if _, exists, err := p.GetLoadBalancer(t.Context(), cluster, web); err != nil || exists {
		t.Fatalf("before it is created: exists %v, %v", exists, err)
	}
	nodes := []*corev1.Node{node("n1", "sample://m-1"), node("n2", "sample://m-2"), node("n3", "sample://gone")}
	status, err := p.EnsureLoadBalancer(t.Context(), cluster, web, nodes)
	if err != nil {
		t.Fatal(err)
	}
	if got := status.Ingress[0].IP; got != "198.51.100.1" {
		t.Errorf("address %s", got)
	}
	if err := p.UpdateLoadBalancer(t.Context(), cluster, web, nodes[1:]); err != nil {
		t.Fatal(err)
	}
	b, err := owner.LoadBalancer(t.Context(), p.GetLoadBalancerName(t.Context(), cluster, web))
	if got := fmt.Sprint(b.Address, b.Ports, b.Sources, b.Machines); err != nil || got != "198.51.100.1 [{tcp 80 30080}] [192.0.2.0/24] [m-2]" {
		t.Errorf("the cloud has %s, %v", got, err)
	}
	for range 2 {
		if err := p.EnsureLoadBalancerDeleted(t.Context(), cluster, web); err != nil {
			t.Fatal(err)
		}
	}
	if _, exists, err := p.GetLoadBalancer(t.Context(), cluster, web); err != nil || exists {
		t.Errorf("after it is deleted: exists %v, %v", exists, err)
	}
}

func TestLoadBalancersWithoutAnAddress(t *testing.T) {
	p, _ := sample(t, nil)
	for i := range 3 {
		if _, err := p.EnsureLoadBalancer(t.Context(), cluster, service(fmt.Sprint(i)), nil); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := p.EnsureLoadBalancer(t.Context(), cluster, service("5"), nil); err == nil || !strings.Contains(err.Error(), "no address of 198.51.100.0/30 is free") {
		t.Errorf("error %v", err)
	}
	bare := service("6")
	bare.Spec.Ports[0].NodePort = 0
	if _, err := p.EnsureLoadBalancer(t.Context(), cluster, bare, nil); err == nil || !strings.Contains(err.Error(), "no node port") {
		t.Errorf("without a node port: error %v", err)
	}
}

func TestRoutes(t *testing.T) {
	p, owner := sample(t, nil)
	for range 2 { // repeating it creates no second route
		for name, cidr := range map[types.NodeName]string{"n1": "10.42.1.0/24", "n2": "fd42::/64"} {
			if err := p.CreateRoute(t.Context(), cluster, "", &cloudprovider.Route{TargetNode: name, DestinationCIDR: cidr}); err != nil {
				t.Fatal(err)
			}
		}
	}
	if err := owner.DeleteMachine(t.Context(), "m-2"); err != nil {
		t.Fatal(err)
	}
	routes, err := p.ListRoutes(t.Context(), cluster)
	if err != nil {
		t.Fatal(err)
	}
	var got []string
	for _, r := range routes {
		got = append(got, fmt.Sprintf("%s to %q, black hole %v", r.DestinationCIDR, r.TargetNode, r.Blackhole))
	}
	if want := `10.42.1.0/24 to "n1", black hole false; fd42::/64 to "", black hole true`; strings.Join(got, "; ") != want {
		t.Errorf("%s, want %s", strings.Join(got, "; "), want)
	}
	for _, r := range append(routes, routes...) {
		if err := p.DeleteRoute(t.Context(), cluster, r); err != nil {
			t.Fatal(err)
		}
	}
	if routes, err := p.ListRoutes(t.Context(), cluster); err != nil || len(routes) != 0 {
		t.Errorf("%d routes are left, %v", len(routes), err)
	}
	if err := p.CreateRoute(t.Context(), cluster, "", &cloudprovider.Route{TargetNode: "n9", DestinationCIDR: "10.42.9.0/24"}); !errors.Is(err, cloudprovider.InstanceNotFound) {
		t.Errorf("a route to a nonexistent machine: error %v", err)
	}
}

func TestConfig(t *testing.T) {
	for text, want := range map[string]string{
		"":                                     "must be like http://",
		"url: 192.0.2.1:8080":                  "URL of the cloud",
		"uri: http://192.0.2.1":                "unknown field",
		"url: http://192.0.2.1\ntimeout: soon": "parse timeout",
		"url: http://192.0.2.1\ntimeout: -1s":  "must be positive",
	} {
		if _, err := New(strings.NewReader(text)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: error %v, want one with %q", text, err, want)
		}
	}
	if _, err := New(nil); err == nil {
		t.Error("no configuration: no error")
	}
}
