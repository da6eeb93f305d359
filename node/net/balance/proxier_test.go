package balance

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/tools/events"

	"github.com/mootkube/moot/ebpf"
	"github.com/mootkube/moot/testbed/loopback"
)

// fakeKernel records the calls that it gets. Package ebpf and the end-to-end tests cover the real
// one.
type fakeKernel struct {
	mu          sync.Mutex
	frontends   map[ebpf.Frontend]ebpf.Service
	applied     int
	gone        []ebpf.Target
	asked       int // number of Disconnect calls
	udpBackends []ebpf.Target
	fail        error
	devices     chan []string
}

func (l *fakeKernel) Apply(set map[ebpf.Frontend]ebpf.Service, gone []ebpf.Frontend) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.fail != nil {
		return l.fail
	}
	l.applied += len(set) + len(gone)
	maps.Copy(l.frontends, set)
	for _, f := range gone {
		delete(l.frontends, f)
	}
	return nil
}

func (l *fakeKernel) Resync(want map[ebpf.Frontend]ebpf.Service) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.fail != nil {
		return l.fail
	}
	l.frontends = maps.Clone(want)
	return nil
}

func (l *fakeKernel) Disconnect(_ context.Context, gone []ebpf.Target) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.gone = append(l.gone, gone...)
	l.asked++
	return len(gone), nil
}

func (l *fakeKernel) ConnectedUDPBackends() ([]ebpf.Target, error) { return l.udpBackends, nil }

func (l *fakeKernel) Expire() (int, error) { return 0, nil }

func (l *fakeKernel) Heartbeat(time.Duration) error { return nil }

func (l *fakeKernel) SetAddresses([]netip.Addr) error { return nil }

func (l *fakeKernel) SetDevices(uplinks, _ []string) error {
	select {
	case l.devices <- uplinks:
	default:
	}
	return nil
}

// running returns a proxier that has synced an empty cluster.
func running(t *testing.T, edit func(*Config)) (*Proxier, *fakeKernel) {
	t.Helper()
	cfg := Config{
		NodeName: "n1", NodeIPs: []netip.Addr{netip.MustParseAddr("10.0.1.1")},
		Recorder: events.NewFakeRecorder(10), Log: slog.New(slog.DiscardHandler),
	}
	if edit != nil {
		edit(&cfg)
	}
	k := &fakeKernel{frontends: map[ebpf.Frontend]ebpf.Service{}, devices: make(chan []string, 1)}
	p, err := newProxier(cfg, k)
	if err != nil {
		t.Fatal(err)
	}
	p.OnServiceSynced()
	p.OnEndpointSlicesSynced()
	return p, k
}

func step(t *testing.T, p *Proxier) {
	t.Helper()
	if err := p.step(); err != nil {
		t.Error(err)
	}
}

// The kernel keeps its previous state until both informers have synced.
func TestStart(t *testing.T) {
	k := &fakeKernel{frontends: map[ebpf.Frontend]ebpf.Service{{Protocol: ebpf.TCP}: {}}}
	p, err := newProxier(Config{
		NodeName: "n1", NodeIPs: []netip.Addr{netip.MustParseAddr("10.0.1.1")},
		Recorder: events.NewFakeRecorder(1), Log: slog.New(slog.DiscardHandler),
	}, k)
	if err != nil {
		t.Fatal(err)
	}
	p.OnServiceAdd(web(nil))
	p.OnServiceSynced()
	step(t, p)
	if len(k.frontends) != 1 || k.applied != 0 || p.Health().Healthy {
		t.Errorf("served before the endpoints were known: %v", k.frontends)
	}
	p.OnEndpointSliceAdd(slice(corev1.ProtocolTCP, "n1"))
	p.OnEndpointSlicesSynced()
	if got := text(k.frontends); got != "TCP 10.43.0.9:80: 1*" || !p.Health().Healthy {
		t.Errorf("wrong frontends after the first sync:\n%s", got)
	}
}

// A failed SetServing is applied as soon as the kernel works again.
func TestSetServingIsRetried(t *testing.T) {
	p, k := running(t, func(c *Config) { c.NodeLocal = []NodeLocalService{{Service: webName(), Serving: true}} })
	p.OnServiceAdd(web(nil))
	p.OnEndpointSliceAdd(slice(corev1.ProtocolTCP, "n1", "n2"))
	step(t, p)
	<-p.kick
	k.fail = errors.New("the map is full")
	if err := p.SetServing(webName(), false); err == nil {
		t.Error("SetServing succeeded, want an error")
	}
	k.fail = nil
	select {
	case <-p.kick:
		step(t, p)
	default:
		t.Error("SetServing was not retried")
	}
	if got := text(k.frontends); got != "TCP 10.43.0.9:80: 2" {
		t.Errorf("wrong frontends after the retry:\n%s", got)
	}
}

// A change writes only the affected frontends, and a failure is repaired.
func TestChangesAreSmall(t *testing.T) {
	p, k := running(t, nil)
	for i := range 50 {
		s := web(func(s *corev1.ServiceSpec) {
			s.ClusterIP = fmt.Sprintf("10.43.1.%d", i)
			s.ClusterIPs = []string{s.ClusterIP}
		})
		s.Name = fmt.Sprintf("s%d", i)
		p.OnServiceAdd(s)
	}
	p.OnServiceAdd(web(nil))
	step(t, p)
	before := k.applied
	p.OnEndpointSliceAdd(slice(corev1.ProtocolTCP, "n1", "n2"))
	step(t, p)
	step(t, p)
	if got := k.applied - before; got != 2 { // the inside and the outside frontend
		t.Errorf("a change of one Service wrote %d frontends", got)
	}
	k.fail = errors.New("the map is full")
	p.OnEndpointSliceUpdate(nil, slice(corev1.ProtocolTCP, "n1"))
	if p.step() == nil || p.Health().Healthy {
		t.Error("a failure went unnoticed")
	}
	k.fail = nil
	if err := p.step(); err != nil || len(k.frontends) != 102 || !strings.Contains(text(k.frontends), "10.43.0.9:80: 1*") {
		t.Errorf("after the failure: %v\n%s", err, text(k.frontends))
	}
}

// If two Services have the same address, the older one gets it. The other takes over once the older
// one is deleted.
func TestOldestServiceGetsASharedAddress(t *testing.T) {
	p, k := running(t, nil)
	at := func(name string, uid types.UID, age time.Duration) *corev1.Service {
		s := web(func(s *corev1.ServiceSpec) { s.Ports[0].Name = name })
		s.Name, s.UID = name, uid
		s.CreationTimestamp = metav1.NewTime(time.Unix(1e9, 0).Add(-age))
		return s
	}
	owner := func() string {
		for _, s := range k.frontends {
			return s.Name
		}
		return ""
	}
	younger, older := at("younger", "y", time.Hour), at("older", "o", 2*time.Hour)
	p.OnServiceAdd(younger)
	step(t, p)
	p.OnServiceAdd(older)
	step(t, p)
	if got := owner(); got != "shop/older:older" {
		t.Errorf("%s has the address", got)
	}
	p.OnServiceDelete(older)
	step(t, p)
	if got := owner(); got != "shop/younger:younger" {
		t.Errorf("%s has the address after the older Service was removed", got)
	}
	// A younger Service reuses the name.
	p.OnServiceAdd(at("older", "o2", 0))
	step(t, p)
	if got := owner(); got != "shop/younger:younger" {
		t.Errorf("%s has the address after the name was reused", got)
	}
	p.OnServiceDelete(younger)
	p.OnServiceDelete(at("older", "o2", 0))
	step(t, p)
	if len(k.frontends) != 0 || len(p.table.owners) != 0 {
		t.Errorf("frontends left behind: %v", k.frontends)
	}
}

func TestEndedConnections(t *testing.T) {
	for _, c := range []struct {
		name          string
		protocol      corev1.Protocol
		before, after []string
		want          string
	}{
		{"a pod drains", corev1.ProtocolTCP, []string{"n1", "n2"}, []string{"n1 draining", "n2"}, ""},
		{"a pod that drained is gone", corev1.ProtocolTCP, []string{"n2", "n1 draining"}, []string{"n2"}, "10.42.0.2:8080"},
		{"a pod that ended is gone", corev1.ProtocolTCP, []string{"n2", "n1 ending"}, []string{"n2"}, "10.42.0.2:8080"},
		{"a pod was taken out of the Service", corev1.ProtocolTCP, []string{"n2", "n1"}, []string{"n2"}, ""},
		{"a pod is not ready", corev1.ProtocolTCP, []string{"n1"}, []string{"n1 unready"}, ""},
		{"UDP: a pod drains", corev1.ProtocolUDP, []string{"n1"}, []string{"n1 draining"}, ""},
		{"UDP: a pod is not ready", corev1.ProtocolUDP, []string{"n1", "n2"}, []string{"n1 unready", "n2"}, "10.42.0.1:8080"},
		{"UDP: a pod was taken out", corev1.ProtocolUDP, []string{"n1", "n2"}, []string{"n1"}, "10.42.0.2:8080"},
	} {
		t.Run(c.name, func(t *testing.T) {
			p, k := running(t, nil)
			p.OnServiceAdd(web(func(s *corev1.ServiceSpec) { s.Ports[0].Protocol = c.protocol }))
			p.OnEndpointSliceAdd(slice(c.protocol, c.before...))
			step(t, p)
			p.OnEndpointSliceUpdate(nil, slice(c.protocol, c.after...))
			step(t, p)
			p.disconnect(t.Context())
			var got []string
			for _, g := range k.gone {
				got = append(got, g.Addr.String())
			}
			slices.Sort(got)
			if strings.Join(got, " ") != c.want {
				t.Errorf("disconnected %v, want %q", got, c.want)
			}
		})
	}
}

// Pods that were replaced while no daemon was running leave stale datagram sockets. Sockets whose
// Service has no other backend wait for the next change.
func TestLostDatagramSockets(t *testing.T) {
	p, k := running(t, nil)
	p.OnServiceAdd(web(func(s *corev1.ServiceSpec) { s.Ports[0].Protocol = corev1.ProtocolUDP }))
	p.OnEndpointSliceAdd(slice(corev1.ProtocolUDP, "n1"))
	step(t, p)
	for _, to := range []string{"10.42.0.1:8080", "10.42.0.77:8080"} {
		k.udpBackends = append(k.udpBackends, ebpf.Target{Addr: netip.MustParseAddrPort(to), Protocol: ebpf.UDP})
	}
	p.findStaleSockets()
	p.disconnect(t.Context())
	if !slices.Equal(k.gone, k.udpBackends[1:]) {
		t.Errorf("disconnected %v, want %v", k.gone, k.udpBackends[1:])
	}
	p.disconnect(t.Context())
	if k.asked != 2 {
		t.Errorf("waiting sockets were checked %d times, want 2", k.asked)
	}
}

// A Service's health check port reports whether this node has one of its pods.
func TestHealthCheckPort(t *testing.T) {
	p, _ := running(t, nil)
	svc := web(func(s *corev1.ServiceSpec) {
		s.Type, s.ExternalTrafficPolicy = corev1.ServiceTypeLoadBalancer, corev1.ServiceExternalTrafficPolicyLocal
		s.Ports[0].NodePort = 30080
		s.HealthCheckNodePort = int32(loopback.Addr(t).Port())
	})
	p.OnServiceAdd(svc)
	ask := func(pods ...string) (int, string) {
		p.OnEndpointSliceUpdate(nil, slice(corev1.ProtocolTCP, pods...))
		step(t, p)
		resp, err := http.Get(fmt.Sprintf("http://127.0.0.1:%d/", svc.Spec.HealthCheckNodePort))
		if err != nil {
			t.Fatal(err)
		}
		defer func() { _ = resp.Body.Close() }()
		body, err := io.ReadAll(resp.Body)
		if err != nil {
			t.Fatal(err)
		}
		return resp.StatusCode, string(body)
	}
	if code, body := ask("n1", "n1", "n2"); code != http.StatusOK || !strings.Contains(body, `"localEndpoints": 2`) {
		t.Errorf("with two local pods: %d %s", code, body)
	}
	if code, body := ask("n2"); code != http.StatusServiceUnavailable {
		t.Errorf("without local pods: %d %s", code, body)
	}
	p.OnServiceDelete(svc)
	step(t, p)
}

func TestRunSyncsTheHost(t *testing.T) {
	p, k := running(t, nil)
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- p.Run(ctx) }()
	<-k.devices
	<-p.Ready()
	p.Disconnect([]ebpf.Target{{Addr: netip.MustParseAddrPort("10.42.0.1:80"), Protocol: ebpf.TCP}})
	for {
		k.mu.Lock()
		n := len(k.gone)
		k.mu.Unlock()
		if n == 1 {
			break
		}
		select {
		case err := <-done:
			t.Fatalf("stopped: %v", err)
		case <-time.After(10 * time.Millisecond):
		}
	}
	cancel()
	if err := <-done; err != nil {
		t.Fatal(err)
	}
}
