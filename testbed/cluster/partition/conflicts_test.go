package partition

import (
	"context"
	"fmt"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/mootkube/moot/testbed/harness"
)

// listed waits until every node lists a conflict on an object whose losing value contains lost, and
// the object has an Event about it.
func listed(ctx context.Context, s *harness.Space, nodes []string, resource, name, lost string) error {
	key := fmt.Sprintf("/registry/%s/%s/%s", resource, s.Name, name)
	return s.Eventually(ctx, fmt.Sprintf("a listed conflict of %s that lost %s", key, lost), func(ctx context.Context) error {
		for _, node := range nodes {
			cs, err := s.Conflicts(ctx, node)
			if err != nil {
				return err
			}
			cs = slices.DeleteFunc(cs, func(c harness.Conflict) bool { return c.Key != key })
			if !slices.ContainsFunc(cs, func(c harness.Conflict) bool { return strings.Contains(string(c.Lost), lost) }) {
				return fmt.Errorf("%s lists for it: %s", node, text(cs))
			}
		}
		return nil
	})
}

func text(cs []harness.Conflict) string {
	var out []string
	for _, c := range cs {
		out = append(out, fmt.Sprintf("%s at %s: lost %s, kept %s", c.Rule, c.Path, c.Lost, c.Kept))
	}
	if len(out) == 0 {
		return "nothing"
	}
	return strings.Join(out, "; ")
}

// waitConflictEvent waits for an Event of the conflict on an object.
func waitConflictEvent(ctx context.Context, s *harness.Space, via, name string) error {
	c, err := s.Client(via)
	if err != nil {
		return err
	}
	return s.Eventually(ctx, "an Event about the conflict of "+name, func(ctx context.Context) error {
		all, err := c.CoreV1().Events(s.Name).List(ctx, metav1.ListOptions{FieldSelector: "involvedObject.name=" + name})
		if err != nil {
			return err
		}
		if !slices.ContainsFunc(all.Items, func(e corev1.Event) bool { return strings.Contains(e.Reason, "Conflict") }) {
			return fmt.Errorf("%d Events, none of a conflict", len(all.Items))
		}
		return nil
	})
}
