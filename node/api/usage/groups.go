package usage

import (
	"encoding/json"
	"maps"
	"net/http"
	"slices"
	"strings"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apiserver/pkg/endpoints/handlers/negotiation"
	"k8s.io/apiserver/pkg/endpoints/handlers/responsewriters"
	"k8s.io/apiserver/pkg/util/responsewriter"
	"k8s.io/metrics/pkg/apis/metrics/v1beta1"
	metricsserver "sigs.k8s.io/metrics-server/pkg/api"
)

// List adds metrics.k8s.io to the legacy discovery list at /apis, which contains only groups with
// an APIService. Aggregated discovery, which newer clients use, has the group already.
func List(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method != http.MethodGet || strings.TrimSuffix(r.URL.Path, "/") != "/apis" || strings.Contains(r.Header.Get("Accept"), "as=APIGroupDiscoveryList") {
			next.ServeHTTP(w, r)
			return
		}
		plain := r.Clone(r.Context())
		plain.Header.Set("Accept", "application/json")
		plain.Header.Del("Accept-Encoding")
		answer := responsewriter.NewInMemoryResponseWriter()
		next.ServeHTTP(answer, plain)
		var list metav1.APIGroupList
		if answer.RespCode() != http.StatusOK || json.Unmarshal(answer.Data(), &list) != nil {
			maps.Copy(w.Header(), answer.Header())
			w.WriteHeader(answer.RespCode())
			_, _ = w.Write(answer.Data())
			return
		}
		if !slices.ContainsFunc(list.Groups, func(g metav1.APIGroup) bool { return g.Name == v1beta1.GroupName }) {
			version := metav1.GroupVersionForDiscovery{GroupVersion: v1beta1.SchemeGroupVersion.String(), Version: v1beta1.SchemeGroupVersion.Version}
			list.Groups = append(list.Groups, metav1.APIGroup{
				Name: v1beta1.GroupName, Versions: []metav1.GroupVersionForDiscovery{version}, PreferredVersion: version,
			})
		}
		responsewriters.WriteObjectNegotiated(metricsserver.Codecs, negotiation.DefaultEndpointRestrictions, schema.GroupVersion{}, w, r, http.StatusOK, &list, false)
	})
}
