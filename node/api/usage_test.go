package api_test

import (
	"context"
	"encoding/json"
	"slices"
	"strings"
	"testing"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/rest"
	apiregistration "k8s.io/kube-aggregator/pkg/apis/apiregistration/v1"
	aggregator "k8s.io/kube-aggregator/pkg/client/clientset_generated/clientset"
)

// checkUsage checks that metrics.k8s.io is served without a stored APIService, which Helm would
// refuse to replace. A metrics server's APIService takes precedence while it exists.
func checkUsage(t *testing.T, p *plane) {
	t.Helper()
	const group = "metrics.k8s.io"
	api := p.client.Discovery().RESTClient()
	list := func(ctx context.Context) error {
		return api.Get().AbsPath("/apis/" + group + "/v1beta1/nodes").Do(ctx).Error()
	}
	lists := func(accept string) bool {
		data, err := api.Get().AbsPath("/apis").SetHeader("Accept", accept).DoRaw(t.Context())
		check(t, err)
		return strings.Contains(string(data), group)
	}
	for _, accept := range []string{"application/json", "application/vnd.kubernetes.protobuf", "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList"} {
		if !lists(accept) {
			t.Errorf("the API group list for Accept %s lacks %s", accept, group)
		}
	}
	data, err := api.Get().AbsPath("/apis").SetHeader("Accept", "application/json").DoRaw(t.Context())
	check(t, err)
	var groups metav1.APIGroupList
	check(t, json.Unmarshal(data, &groups))
	if groups.Kind != "APIGroupList" || !slices.ContainsFunc(groups.Groups, func(g metav1.APIGroup) bool { return g.Name == "apps" }) {
		t.Errorf("the list of groups is %s", data)
	}
	check(t, list(t.Context()))

	client, err := aggregator.NewForConfig(rest.CopyConfig(p.admin))
	check(t, err)
	services, name := client.ApiregistrationV1().APIServices(), "v1beta1."+group
	if _, err := services.Get(t.Context(), name, metav1.GetOptions{}); !apierrors.IsNotFound(err) {
		t.Errorf("get APIService: %v, want not found", err)
	}
	_, err = services.Create(t.Context(), &apiregistration.APIService{ObjectMeta: metav1.ObjectMeta{Name: name}, Spec: apiregistration.APIServiceSpec{
		Group: group, Version: "v1beta1", GroupPriorityMinimum: 100, VersionPriority: 100, InsecureSkipTLSVerify: true,
		Service: &apiregistration.ServiceReference{Namespace: "kube-system", Name: "metrics-server"},
	}}, metav1.CreateOptions{})
	check(t, err)
	await(t, "requests to go to the metrics server", func(ctx context.Context) bool { return apierrors.IsServiceUnavailable(list(ctx)) })
	check(t, services.Delete(t.Context(), name, metav1.DeleteOptions{}))
	await(t, "requests to be served by Moot again", func(ctx context.Context) bool { return list(ctx) == nil })
}
