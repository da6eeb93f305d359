package node

import (
	"encoding/base64"
	"fmt"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/client-go/util/keyutil"
	"k8s.io/kubernetes/pkg/serviceaccount"

	"github.com/mootkube/moot/gossip"
	"github.com/mootkube/moot/node/backup"
	"github.com/mootkube/moot/node/pki"
)

func TestFullRotationNeedsAllMembers(t *testing.T) {
	registered := []gossip.MemberRecord{{Name: "n1", FullRotation: true}, {Name: "old"}, {Name: "dead", FullRotation: true}, {Name: "joining"}}
	members := []gossip.Member{{Name: "n1", State: gossip.StateAlive}, {Name: "old", State: gossip.StateAlive}, {Name: "dead", State: gossip.StateDead}}
	if err := checkAllCanRotate(registered[:1], members); err != nil {
		t.Error(err)
	}
	err := checkAllCanRotate(registered, members)
	for _, want := range []string{"old runs an older version", "moot remove dead", "joining is down"} {
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}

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
	db := runStore(t, t.TempDir())
	for name, tt := range map[string]struct{ held, came, want string }{
		"renewed": {held: current, came: old, want: current},
		"deleted": {came: old},
		"valid":   {came: current, want: current},
	} {
		key := "/registry/secrets/default/" + name
		if tt.held != "" {
			put(t, db, key, tt.held)
		}
		if err := mergeKey(t.Context(), db, material, []byte(key), []byte(tt.came), &restoreReport{}); err != nil {
			t.Fatal(err)
		}
		if got := content(t, db)[key]; got == "" || backup.Token([]byte(got)) != backup.Token([]byte(tt.want)) || strings.Contains(got, `"token"`) != (tt.want != "") {
			t.Errorf("%s: %s", name, got)
		}
	}
}
