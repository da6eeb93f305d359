package control

import (
	"net/http"
	"slices"
)

// Moot's own paths in the Kubernetes API. They serve the output of `moot status -o json` and `moot
// conflicts` for the node that answers. RBAC grants access to them as nonResourceURLs.
const (
	StatusPath    = "/moot/status"
	ConflictsPath = "/moot/conflicts"
)

// APIPaths returns the handlers of these paths.
func (c *Server) APIPaths() map[string]http.Handler {
	return map[string]http.Handler{
		StatusPath: http.HandlerFunc(c.sendStatus),
		ConflictsPath: jsonHandler(c, func(r *http.Request, on *Controls) (any, error) {
			list, err := conflictsOf(r.Context(), on)
			list = slices.DeleteFunc(list, func(c Conflict) bool { return c.Observed })
			for i := range list {
				list[i].redact()
			}
			return list, err
		}),
	}
}
