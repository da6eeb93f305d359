package api_test

import (
	"os"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

func (n *node) auditLog() string { return n.Socket + ".audit" }

// checkAudit checks that, without a user-supplied policy, the audit log records who wrote an object
// but not its contents.
func checkAudit(t *testing.T, n *node) {
	secrets := n.client.CoreV1().Secrets("default")
	_, err := secrets.Create(t.Context(), &corev1.Secret{ObjectMeta: metav1.ObjectMeta{Name: "audited"}, StringData: map[string]string{"a": "hidden"}}, metav1.CreateOptions{})
	check(t, err)
	_, err = secrets.Get(t.Context(), "audited", metav1.GetOptions{})
	check(t, err)
	check(t, secrets.Delete(t.Context(), "audited", metav1.DeleteOptions{}))
	var text string
	for began := time.Now(); !strings.Contains(text, `"verb":"delete"`); {
		if time.Since(began) > patience {
			t.Fatalf("the delete is not in the log:\n%s", text)
		}
		log, err := os.ReadFile(n.auditLog())
		check(t, err)
		text = ""
		for line := range strings.Lines(string(log)) {
			if strings.Contains(line, `"name":"audited"`) {
				text += line
			}
		}
	}
	if strings.Count(text, "\n") != 2 || !strings.Contains(text, `"verb":"create"`) || !strings.Contains(text, `"username":"`) || strings.Contains(text, "hidden") {
		t.Errorf("unexpected audit log:\n%s", text)
	}
}
