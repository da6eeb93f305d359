package e2e

import (
	"errors"
	"fmt"
	"slices"
	"testing"

	"github.com/mootkube/moot/testbed/caller"
)

// A policy controls who reaches a pod, even for a client that connects as soon as it starts.
func TestNetworkPolicy(t *testing.T) {
	t.Parallel()
	s := newSpace(t)
	s.apply(deployment)
	s.apply(`
apiVersion: v1
kind: Pod
metadata: {name: client}
spec: {terminationGracePeriodSeconds: 1, containers: [{name: web, image: $IMAGE}]}
`)
	s.rollout("deployment/web")
	s.wait("condition=Ready", "pod/client")
	service := "http://" + s.field("service/web", ".spec.clusterIP") + "/"
	ask := func() error {
		_, err := s.try("", "exec", "client", "--", "/web", "get", service)
		return err
	}
	refused := func() error {
		if ask() == nil {
			return errors.New("there is an answer")
		}
		return nil
	}
	s.eventually("an answer without policies", ask)
	s.apply(`
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: nobody}
spec: {podSelector: {matchLabels: {app: web}}, policyTypes: [Ingress]}
`)
	s.eventually("no answer when all ingress is denied", refused)
	s.answers(service, "hello from web-") // the node itself
	s.apply(`
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: some}
spec:
  podSelector: {matchLabels: {app: web}}
  ingress: [{from: [{podSelector: {matchLabels: {asks: web}}}], ports: [{port: 8080}]}]
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: silent}
spec: {podSelector: {matchLabels: {silent: "yes"}}, policyTypes: [Egress]}
`)
	s.kubectl("label", "pod", "client", "asks=web")
	s.eventually("an answer for an allowed client", ask)
	// This pod's labels allow ingress too, but its egress is denied.
	s.apply(`
apiVersion: v1
kind: Pod
metadata: {name: silent, labels: {asks: web, silent: "yes"}}
spec: {restartPolicy: Never, containers: [{name: web, image: $IMAGE, command: [/web, get, "` + service + `"]}]}
`)
	s.wait("jsonpath={.status.phase}=Failed", "pod/silent")
}

// A policy stays enforced without the daemon and without the host's firewall rules.
func TestNetworkPolicyOutlivesTheDaemon(t *testing.T) {
	s := newSpace(t)
	r := s.run()
	s.apply(`
apiVersion: v1
kind: Pod
metadata: {name: client}
spec:
  terminationGracePeriodSeconds: 1
  containers: [{name: web, image: $IMAGE, command: [/web, ask, "--listen=:8080", --every=50ms, --timeout=1s, "` + r.podIP + `:8080"]}]
`)
	s.wait("condition=Ready", "pod/client")
	reports := "http://" + s.field("pod/client", ".status.podIP") + ":8080/"
	// answered reports whether any request since the last call was answered. It covers at least ten
	// requests.
	answered := func() bool {
		s.eventually("ten tries", func() error {
			text, err := curl(t.Context(), reports+"peek")
			if err == nil && decode[[]caller.Report](t, text)[0].Tries < 10 {
				err = errors.New(text)
			}
			return err
		})
		text, err := curl(t.Context(), reports+"take")
		if err != nil {
			t.Fatal(err)
		}
		return len(decode[[]caller.Report](t, text)[0].Clients) > 0
	}
	until := func(want bool) {
		s.eventually(fmt.Sprint("answered: ", want), func() error {
			if answered() != want {
				return errors.New("not yet")
			}
			return nil
		})
	}
	until(true)
	s.apply(`
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: nobody}
spec: {podSelector: {matchLabels: {app: web}}, policyTypes: [Ingress]}
`)
	until(false)
	runBed(t, "kill", node)
	shell(t, "nft flush ruleset")
	leaked := []bool{answered(), answered()}
	runBed(t, "start", node)
	if leaked = append(leaked, answered(), answered()); slices.Contains(leaked, true) {
		t.Errorf("answered while the daemon was killed, down, starting, back: %v", leaked)
	}
	s.kubectl("delete", "networkpolicy", "nobody")
	until(true)
}
