package node

import (
	"encoding/json"
	"net/http"
	"slices"
	"strings"
)

// Moot's own paths in the Kubernetes API. They serve the output of `moot status -o json` and `moot
// conflicts` for the node that answers. RBAC grants access to them as nonResourceURLs.
const (
	StatusPath    = "/moot/status"
	ConflictsPath = "/moot/conflicts"
)

func (n *Node) apiPaths() map[string]http.Handler {
	return map[string]http.Handler{
		StatusPath: statusHandler(n.board.read, &n.control),
		ConflictsPath: jsonHandler(&n.control, func(r *http.Request, on *Controls) (any, error) {
			list, err := conflictsOf(r.Context(), on)
			list = slices.DeleteFunc(list, func(c Conflict) bool { return c.Observed })
			for i := range list {
				list[i].redact()
			}
			return list, err
		}),
	}
}

func statusHandler(read func() Status, control *control) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		s := read()
		control.fillStatus(r.Context(), &s)
		w.Header().Set("Content-Type", "application/json")
		_ = json.NewEncoder(w).Encode(s) // fails only if the client hung up
	}
}

// redact hides the values of Secrets and of Moot's internal keys. Permission to list conflicts must
// not reveal them.
func (c *Conflict) redact() {
	if strings.HasPrefix(c.Key, "/registry/") && !strings.HasPrefix(c.Key, "/registry/secrets/") {
		return
	}
	hidden := json.RawMessage(`"(not shown)"`)
	if len(c.Lost) > 0 {
		c.Lost = hidden
	}
	if len(c.Kept) > 0 {
		c.Kept = hidden
	}
}
