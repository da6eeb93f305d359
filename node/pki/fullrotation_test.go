package pki

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
	"time"

	"k8s.io/client-go/tools/clientcmd"
	"k8s.io/client-go/util/keyutil"
)

// loaded is what a daemon reads when it starts.
type loaded struct {
	roots, clientRoots, proxyRoots *x509.CertPool
	server, client, proxy          tls.Certificate
	tokenKey                       any
	tokenKeys                      []any
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func poolOf(data []byte) *x509.CertPool {
	pool := x509.NewCertPool()
	pool.AppendCertsFromPEM(data)
	return pool
}

func restart(t *testing.T, dir string) loaded {
	t.Helper()
	if err := InstallPending(dir); err != nil {
		t.Fatal(err)
	}
	b := ensure(t, dir, testParams(), testTime())
	pair := func(p Pair) tls.Certificate { return must(tls.LoadX509KeyPair(p.Cert, p.Key)) }
	if signer := pair(Pair{b.Signer, b.CA.Key}); len(signer.Certificate) != 1 {
		t.Errorf("the signer's file has %d certificates", len(signer.Certificate))
	}
	return loaded{
		roots:       poolOf(must(clientcmd.LoadFromFile(b.Admin)).Clusters[clusterName].CertificateAuthorityData),
		clientRoots: poolOf(must(os.ReadFile(b.CA.Cert))), proxyRoots: poolOf(must(os.ReadFile(b.FrontProxyCA.Cert))),
		server: pair(b.APIServer), client: pair(b.KubeletClient), proxy: pair(b.FrontProxyClient),
		tokenKey:  must(decodeKey(must(os.ReadFile(b.ServiceAccountKey)))).Public(),
		tokenKeys: must(keyutil.PublicKeysFromFile(b.ServiceAccountPublic)),
	}
}

// accepts lists which credentials of other are accepted.
func (l loaded) accepts(other loaded) string {
	var accepted []string
	check := func(name string, roots *x509.CertPool, cert tls.Certificate) {
		opts := x509.VerifyOptions{Roots: roots, Intermediates: x509.NewCertPool(), CurrentTime: testTime(), KeyUsages: cert.Leaf.ExtKeyUsage}
		for _, raw := range cert.Certificate[1:] {
			opts.Intermediates.AddCert(must(x509.ParseCertificate(raw)))
		}
		if _, err := cert.Leaf.Verify(opts); err == nil {
			accepted = append(accepted, name)
		}
	}
	check("server", l.roots, other.server)
	check("client", l.clientRoots, other.client)
	check("proxy", l.proxyRoots, other.proxy)
	for _, key := range l.tokenKeys {
		if reflect.DeepEqual(key, other.tokenKey) {
			accepted = append(accepted, "token")
		}
	}
	return strings.Join(accepted, " ")
}

func TestFullRotations(t *testing.T) {
	const everything = "server client proxy token"
	dir := t.TempDir()
	first := restart(t, dir)
	current := first
	for round := 1; round <= maxCrossSigned+1; round++ {
		old := current
		for stage, keys := range must(PlanFullRotation(dir, testTime())).Full {
			if err := SetPending(dir, keys, testTime()); err != nil {
				t.Fatal(err)
			}
			next := restart(t, dir)
			if a, b := current.accepts(next), next.accepts(current); a != everything || b != everything {
				t.Fatalf("members before and at stage %d accept %q and %q of each other", stage+1, a, b)
			}
			current = next
		}
		if got := current.accepts(old); got != "" {
			t.Errorf("after rotation %d the old %s is accepted", round, got)
		}
		serving := filepath.Join(dir, "apiserver.crt")
		put(t, serving, blocks(must(os.ReadFile(serving)), certBlock)[0]) // as an older version issues it
		if got := first.accepts(restart(t, dir)); (got == "server") != (round <= maxCrossSigned) {
			t.Errorf("after rotation %d a client with the first CA accepts %q", round, got)
		}
	}
}

func TestInterruptedInstallIsCompleted(t *testing.T) {
	for written := range len(new(Material).files()) + 1 {
		dir := t.TempDir()
		restart(t, dir)
		keys := must(PlanFullRotation(dir, testTime())).Full[1]
		if err := errors.Join(SetPending(dir, keys, testTime()), BeginImport(dir)); err != nil {
			t.Fatal(err)
		}
		for _, f := range keys.files()[:written] {
			put(t, filepath.Join(dir, f.name), *f.data)
		}
		restart(t, dir)
		if !reflect.DeepEqual(must(Export(dir)), keys) {
			t.Errorf("different keys after a crash with %d files written", written)
		}
	}
}

func TestUnusableKeysAreNotInstalled(t *testing.T) {
	dir := t.TempDir()
	restart(t, dir)
	before := snapshot(t, dir)
	future := must(PlanFullRotation(dir, testTime().Add(72*time.Hour))).Full[1]
	for want, keys := range map[string]Material{"set the clock": future, "another cluster": must(NewMaterial(testTime())), "check cluster CA": {}} {
		if err := SetPending(dir, keys, testTime()); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
	compare(t, before, snapshot(t, dir))
}

func TestSettledKeepsTheKeysInUse(t *testing.T) {
	dir := t.TempDir()
	restart(t, dir)
	stages := must(PlanFullRotation(dir, testTime())).Full
	for i, want := range []Material{must(Export(dir)), stages[2], stages[2]} {
		want.Peers = stages[i].Peers
		if !reflect.DeepEqual(stages[i].Settled(), want) {
			t.Errorf("stage %d settles to different keys", i+1)
		}
	}
}
