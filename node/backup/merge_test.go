// The race detector would have to compile a part of Kubernetes.
//go:build !race

package backup

import (
	"encoding/base64"
	"fmt"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/client-go/util/keyutil"
	"k8s.io/kubernetes/pkg/serviceaccount"

	"github.com/mootkube/moot/gossip/store/storetest"
	"github.com/mootkube/moot/node/pki"
)

// newTokenSecret creates keys, and a stored Secret with a token that upstream signed with them.
func newTokenSecret(t *testing.T) (pki.Material, string) {
	t.Helper()
	material, err := pki.NewMaterial(time.Now())
	if err != nil {
		t.Fatal(err)
	}
	key, err := keyutil.ParsePrivateKeyPEM(material.ServiceAccountKey)
	if err != nil {
		t.Fatal(err)
	}
	generator, err := serviceaccount.JWTTokenGenerator(serviceaccount.LegacyIssuer, key)
	if err != nil {
		t.Fatal(err)
	}
	public, private := serviceaccount.LegacyClaims(corev1.ServiceAccount{}, corev1.Secret{})
	token, err := generator.GenerateToken(t.Context(), public, private)
	if err != nil {
		t.Fatal(err)
	}
	return material, fmt.Sprintf(`{"apiVersion":"v1","kind":"Secret","metadata":{"name":"s"},"type":%q,"data":{"token":%q}}`,
		corev1.SecretTypeServiceAccountToken, base64.StdEncoding.EncodeToString([]byte(token)))
}

func TestRestoreDropsStaleTokens(t *testing.T) {
	_, old := newTokenSecret(t)
	material, current := newTokenSecret(t)
	db := storetest.Run(t, t.TempDir())
	for name, tt := range map[string]struct{ held, came, want string }{
		"renewed": {held: current, came: old, want: current},
		"deleted": {came: old},
		"valid":   {came: current, want: current},
	} {
		key := "/registry/secrets/default/" + name
		if tt.held != "" {
			storetest.Put(t, db, key, tt.held)
		}
		if err := mergeKey(t.Context(), db, material, []byte(key), []byte(tt.came), &restoreReport{}); err != nil {
			t.Fatal(err)
		}
		if got := storetest.Content(t, db)[key]; got == "" || Token([]byte(got)) != Token([]byte(tt.want)) || strings.Contains(got, `"token"`) != (tt.want != "") {
			t.Errorf("%s: %s", name, got)
		}
	}
}
