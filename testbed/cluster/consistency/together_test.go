package consistency

import (
	"testing"
)

func TestOwnRevisions(t *testing.T) {
	before := []revision{{6, "upgrade 3.0"}, {7, "upgrade 3.1"}}
	for _, c := range []struct {
		name      string
		made      []revision
		succeeded []string
		ok        bool
	}{
		{"one", []revision{{8, "a"}}, []string{"a"}, true},
		{"both", []revision{{8, "b"}, {9, "a"}}, []string{"a", "b"}, true},
		{"none", nil, nil, true},
		{"one that failed after it began", []revision{{8, "a"}, {9, "failed"}}, []string{"a"}, true},
		{"both took the same", []revision{{8, "a"}}, []string{"a", "b"}, false},
		{"a hole", []revision{{9, "a"}}, []string{"a"}, false},
		{"a hole between them", []revision{{8, "a"}, {10, "b"}}, []string{"a", "b"}, false},
		{"two of one", []revision{{8, "a"}, {9, "a"}}, []string{"a"}, false},
	} {
		if err := ownRevisions(append(before[:2:2], c.made...), 7, c.succeeded); (err == nil) != c.ok {
			t.Errorf("%s: %v", c.name, err)
		}
	}
}
