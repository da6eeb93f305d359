package api

import (
	"net/http"
	"net/http/httptest"
	"testing"

	restful "github.com/emicklei/go-restful/v3"
)

func indexOf(t *testing.T, args []string, paths ...string) *schemaIndex {
	t.Helper()
	service := new(restful.WebService).Path("/apis/apps/v1")
	for _, path := range paths {
		service.Route(service.GET(path).To(func(*restful.Request, *restful.Response) {}))
	}
	index, err := newSchemaIndex([]*restful.WebService{service}, args)
	if err != nil {
		t.Fatal(err)
	}
	return index
}

func TestSchemaHashFollowsItsInputs(t *testing.T) {
	hash := indexOf(t, nil, "/a", "/b").hash
	if other := indexOf(t, nil, "/b", "/a").hash; other != hash {
		t.Errorf("the same inputs give %s and %s", hash, other)
	}
	if indexOf(t, nil, "/a").hash == hash {
		t.Error("removing a route did not change the hash")
	}
	if indexOf(t, []string{"emulated-version=1.36"}, "/a", "/b").hash == hash {
		t.Error("adding an argument did not change the hash")
	}
}

func TestOnlyTheCurrentSchemaHashIsCacheable(t *testing.T) {
	index := indexOf(t, nil, "/a")
	for query, want := range map[string]string{"?hash=" + index.hash: "public, immutable", "?hash=OLD": "", "": ""} {
		w := httptest.NewRecorder()
		index.allowCaching(w, httptest.NewRequestWithContext(t.Context(), http.MethodGet, "/openapi/v3/apis/apps/v1"+query, nil))
		if got := w.Header().Get("Cache-Control"); got != want {
			t.Errorf("%q: Cache-Control is %q, want %q", query, got, want)
		}
	}
}
