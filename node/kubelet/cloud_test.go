package kubelet

import (
	"strings"
	"testing"
)

func TestCloudProvider(t *testing.T) {
	for provider, want := range map[CloudProvider]string{"": "", NoCloud: "", ExternalCloud: "external"} {
		cfg := testConfig(t)
		cfg.CloudProvider = provider
		s, err := newServer(&cfg)
		if err != nil {
			t.Fatal(err)
		}
		if s.CloudProvider != want {
			t.Errorf("%q: the kubelet has the cloud provider %q, want %q", provider, s.CloudProvider, want)
		}
		if s.NodeIP != "10.0.0.1" {
			t.Errorf("%q: the kubelet has the address %q, without which the pod network would wait for the cloud", provider, s.NodeIP)
		}
	}
}

// TestCloudProviderAsKubeletArg checks that --kubelet-arg can also set the cloud provider.
func TestCloudProviderAsKubeletArg(t *testing.T) {
	cfg := testConfig(t)
	cfg.ExtraArgs = []string{"cloud-provider=external"}
	s, err := newServer(&cfg)
	if err != nil {
		t.Fatal(err)
	}
	if s.CloudProvider != "external" {
		t.Errorf("the kubelet has the cloud provider %q", s.CloudProvider)
	}
}

func TestCloudProviderIsRead(t *testing.T) {
	provider := NoCloud
	if err := provider.Set("external"); err != nil || provider != ExternalCloud {
		t.Errorf("external is read as %q, %v", provider, err)
	}
	if err := provider.Set("aws"); err == nil || !strings.Contains(err.Error(), "none or external") {
		t.Errorf("aws: error %v", err)
	}
	if provider != ExternalCloud {
		t.Errorf("an error changed the value to %q", provider)
	}
}
