package control

import (
	"context"
	"encoding/json"
	"fmt"
	"strings"
	"time"
)

// Conflict describes, for users, a value that lost in a merge of concurrent changes.
type Conflict struct {
	Key    string          `json:"key"`
	UID    string          `json:"uid,omitempty"` // of the losing object
	Path   string          `json:"path,omitempty"`
	Rule   string          `json:"rule"` // see the rules of gossip/crdt
	Lost   json.RawMessage `json:"lost,omitempty"`
	Kept   json.RawMessage `json:"kept,omitempty"`
	LostBy string          `json:"lostBy"` // the change, as origin.sequence
	KeptBy string          `json:"keptBy"`
	LostAt time.Time       `json:"lostAt"` // by the clock of the node that made the change
	KeptAt time.Time       `json:"keptAt"`
	// Observed means that controllers rewrite the losing value by themselves.
	Observed bool `json:"observed,omitempty"`
}

func conflictsOf(ctx context.Context, on *Controls) ([]Conflict, error) {
	found, err := on.Store.Conflicts(ctx)
	if err != nil {
		return nil, fmt.Errorf("list conflicts: %w", err)
	}
	list := make([]Conflict, 0, len(found))
	for _, c := range found {
		list = append(list, Conflict{
			Key: c.Key, UID: c.UID, Path: c.Path, Rule: c.Rule, Lost: c.Lost, Kept: c.Kept,
			LostBy: c.LostBy.String(), KeptBy: c.KeptBy.String(),
			LostAt: c.LostAt.Time().UTC(), KeptAt: c.KeptAt.Time().UTC(), Observed: c.Observed(),
		})
	}
	return list, nil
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
