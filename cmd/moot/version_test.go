package main

import (
	"strings"
	"testing"

	"k8s.io/component-base/metrics/legacyregistry"

	"github.com/mootkube/moot/node/version"
)

// TestKubernetesVersion checks the version that a Kubernetes package read during its
// initialization.
func TestKubernetesVersion(t *testing.T) {
	metrics, err := legacyregistry.DefaultGatherer.Gather()
	if err != nil {
		t.Fatal(err)
	}
	want := version.Read().Kubernetes
	for _, m := range metrics {
		if m.GetName() != "kubernetes_build_info" {
			continue
		}
		if got := m.String(); want == "" || !strings.Contains(got, want) {
			t.Errorf("Kubernetes version %q is missing from %s", want, got)
		}
		return
	}
	t.Error("no metric reports the Kubernetes version")
}
