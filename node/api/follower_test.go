package api_test

import (
	"context"
	"strings"
	"testing"

	apiextensions "k8s.io/apiextensions-apiserver/pkg/apis/apiextensions/v1"
	apiextensionsclient "k8s.io/apiextensions-apiserver/pkg/client/clientset/clientset"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	aggregationclient "k8s.io/kube-aggregator/pkg/client/clientset_generated/clientset"

	"github.com/mootkube/moot/gossip/store"
)

// checkFollower checks that a follower makes no leader-only writes, serves the custom resources
// that the leader has established, and does the pending work once it becomes leader.
func checkFollower(t *testing.T, p *plane) {
	t.Helper()
	kinds, err := apiextensionsclient.NewForConfig(p.admin)
	check(t, err)
	definitions := kinds.ApiextensionsV1().CustomResourceDefinitions()
	p.follows.Store(true)

	// Another leader's write arrives in the store.
	const from, to = "example.org", "arrived.example.net"
	before := p.claims.Load()
	p.copyStored(t, "/registry/apiextensions.k8s.io/customresourcedefinitions/boats."+from, from, to)
	p.copyStored(t, "/registry/apiregistration.k8s.io/apiservices/v1."+from, from, to)
	awaitBoat(t, p, to)

	// Work that no leader has done stays pending.
	asked := p.asked.Load()
	_, err = definitions.Create(t.Context(), boatKind("example.net"), metav1.CreateOptions{})
	check(t, err)
	await(t, "controllers to attempt writes", func(context.Context) bool { return p.asked.Load() > asked+5 })
	kind, err := definitions.Get(t.Context(), "boats.example.net", metav1.GetOptions{})
	check(t, err)
	if len(kind.Status.Conditions) > 0 {
		t.Errorf("a follower set conditions: %+v", kind.Status.Conditions)
	}

	// Objects that arrive out of order are not deleted as orphans.
	services, err := aggregationclient.NewForConfig(p.admin)
	check(t, err)
	p.copyStored(t, "/registry/apiregistration.k8s.io/apiservices/v1."+from, from, "early.example.net")
	asked = p.asked.Load()
	await(t, "the APIService deletion to be refused", func(context.Context) bool { return p.asked.Load() > asked+5 })
	_, err = services.ApiregistrationV1().APIServices().Get(t.Context(), "v1.early.example.net", metav1.GetOptions{})
	check(t, err)
	if n := p.claims.Load() - before; n != 0 {
		t.Errorf("a follower made %d leader-only writes", n)
	}

	p.follows.Store(false)
	await(t, "the new leader to establish the kind", func(ctx context.Context) bool {
		kind, err := definitions.Get(ctx, "boats.example.net", metav1.GetOptions{})
		if err != nil {
			return false
		}
		for _, c := range kind.Status.Conditions {
			if c.Type == apiextensions.Established {
				return c.Status == apiextensions.ConditionTrue
			}
		}
		return false
	})
	awaitBoat(t, p, "example.net")
}

// copyStored stores a renamed copy of the value at key, as if it were replicated from another node.
func (p *plane) copyStored(t *testing.T, key, from, to string) {
	t.Helper()
	value, ok := p.stored(t, key)[key]
	if !ok {
		t.Fatalf("nothing is stored at %s", key)
	}
	_, err := p.db.Txn(t.Context(), store.Txn{Then: []store.Op{{
		Kind: store.OpPut, Key: []byte(strings.Replace(key, from, to, 1)), Value: []byte(strings.ReplaceAll(string(value), from, to)),
	}}})
	check(t, err)
}
