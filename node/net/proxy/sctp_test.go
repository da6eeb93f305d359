package proxy

import (
	"context"
	"os/exec"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/wait"
	"k8s.io/client-go/tools/events"
	"k8s.io/kubernetes/pkg/proxy"
)

// mixedService has port 80 for TCP and port 3868 for another protocol.
func mixedService(protocol corev1.Protocol) *corev1.Service {
	return &corev1.Service{
		ObjectMeta: metav1.ObjectMeta{Namespace: "shop", Name: "web"},
		Spec: corev1.ServiceSpec{
			ClusterIP: serviceAddr, ClusterIPs: []string{serviceAddr}, IPFamilies: []corev1.IPFamily{corev1.IPv4Protocol},
			Ports: []corev1.ServicePort{{Name: "http", Protocol: corev1.ProtocolTCP, Port: 80}, {Name: "other", Protocol: protocol, Port: 3868}},
		},
	}
}

func startWithSCTP(t *testing.T, recorder events.EventRecorder) proxy.Provider {
	t.Helper()
	provider := (&Proxy{cfg: testConfig()}).addSCTP(t.Context(), idle{}, recorder)
	provider.OnServiceAdd(mixedService(corev1.ProtocolUDP))
	provider.OnServiceSynced()
	provider.OnEndpointSlicesSynced()
	return provider
}

// idle is a stub for the eBPF provider.
type idle struct{ proxy.Provider }

func (idle) OnServiceAdd(*corev1.Service)                  {}
func (idle) OnServiceUpdate(_, _ *corev1.Service)          {}
func (idle) OnServiceSynced()                              {}
func (idle) OnEndpointSliceAdd(*discoveryv1.EndpointSlice) {}
func (idle) OnEndpointSlicesSynced()                       {}

func awaitRules(t *testing.T, text string, present bool) {
	t.Helper()
	var rules []byte
	err := wait.PollUntilContextTimeout(t.Context(), 50*time.Millisecond, time.Minute, true, func(ctx context.Context) (_ bool, err error) {
		rules, err = exec.CommandContext(ctx, "nft", "list", "ruleset").CombinedOutput()
		return strings.Contains(string(rules), text) == present, err
	})
	if err != nil {
		t.Fatalf("want %q present: %v; %v\n%s", text, present, err, rules)
	}
}

func TestKubeProxyServesSCTPAlone(t *testing.T) {
	if !inNamespace(t) {
		return
	}
	provider := startWithSCTP(t, events.NewFakeRecorder(10))
	awaitRules(t, kubeProxyTable, false)

	provider.OnServiceUpdate(mixedService(corev1.ProtocolUDP), mixedService(corev1.ProtocolSCTP))
	provider.OnEndpointSliceAdd(&discoveryv1.EndpointSlice{
		ObjectMeta:  metav1.ObjectMeta{Namespace: "shop", Name: "web-1", Labels: map[string]string{discoveryv1.LabelServiceName: "web"}},
		AddressType: discoveryv1.AddressTypeIPv4,
		Ports:       []discoveryv1.EndpointPort{{Name: new("other"), Protocol: new(corev1.ProtocolSCTP), Port: new(int32(3869))}},
		Endpoints:   []discoveryv1.Endpoint{{Addresses: []string{"10.42.0.9"}}},
	})
	awaitRules(t, "10.42.0.9", true)
	awaitRules(t, "tcp . 80", false)
	if err := exec.CommandContext(t.Context(), "nft", "flush", "ruleset").Run(); err != nil {
		t.Fatal(err)
	}
	awaitRules(t, "10.42.0.9", true)

	provider.OnServiceUpdate(mixedService(corev1.ProtocolSCTP), mixedService(corev1.ProtocolUDP))
	awaitRules(t, serviceAddr, false)

	startWithSCTP(t, events.NewFakeRecorder(10)) // simulates a daemon restart
	awaitRules(t, kubeProxyTable, false)
}

func TestSCTPWithoutNftIsReported(t *testing.T) {
	if !inNamespace(t) {
		return
	}
	t.Setenv("PATH", t.TempDir())
	recorder := events.NewFakeRecorder(10)
	provider := startWithSCTP(t, recorder)
	provider.OnServiceUpdate(mixedService(corev1.ProtocolUDP), mixedService(corev1.ProtocolSCTP))
	provider.OnServiceUpdate(mixedService(corev1.ProtocolSCTP), mixedService(corev1.ProtocolSCTP))
	if len(recorder.Events) != 1 {
		t.Fatalf("%d Events, want 1", len(recorder.Events))
	}
	if event := <-recorder.Events; !strings.Contains(event, "install the package nftables") {
		t.Errorf("Event: %s", event)
	}
}
