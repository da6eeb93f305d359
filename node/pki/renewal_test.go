package pki

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"

	"k8s.io/client-go/tools/clientcmd"
	clientcmdapi "k8s.io/client-go/tools/clientcmd/api"
)

// The admin kubeconfig can be copied: its embedded credentials stay valid until the certificate
// expires, even after a renewal.
func TestAdministratorsKubeconfigIsComplete(t *testing.T) {
	dir, p := t.TempDir(), testParams()
	p.AdminKubeconfig = filepath.Join(t.TempDir(), "kubeconfig")
	first := ensure(t, dir, p, testTime())
	held := func() *x509.Certificate {
		config, err := clientcmd.BuildConfigFromFlags("", p.AdminKubeconfig)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := tls.X509KeyPair(config.CertData, config.KeyData); err != nil {
			t.Fatal(err)
		}
		cert, err := decodeCert(config.CertData)
		if err != nil {
			t.Fatal(err)
		}
		return cert
	}
	before := held()
	due := before.NotAfter.Add(-renewBefore / 2)
	ensure(t, dir, p, due)
	if after := held(); !after.NotAfter.After(before.NotAfter) || after.Subject.CommonName != UserAdmin {
		t.Errorf("after a renewal the kubeconfig has a certificate for %s that expires on %s", after.Subject, after.NotAfter)
	}
	if err := verify(t, before, first.CA.Cert, "", x509.ExtKeyUsageClientAuth, due); err != nil {
		t.Errorf("a copy made before the renewal: %v", err)
	}
}

// Older versions kept certificate and key inside all kubeconfigs.
func TestKubeconfigOfAnOlderVersion(t *testing.T) {
	dir := t.TempDir()
	b := ensure(t, dir, testParams(), testTime())
	want := snapshot(t, dir)["kubelet.kubeconfig"]
	config, err := clientcmd.LoadFromFile(b.Kubelet)
	if err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(clientcmdapi.FlattenConfig(config), clientcmd.WriteToFile(*config, b.Kubelet),
		os.Remove(filepath.Join(dir, "kubelet.crt")), os.Remove(filepath.Join(dir, "kubelet.key"))); err != nil {
		t.Fatal(err)
	}
	ensure(t, dir, testParams(), testTime())
	if got := snapshot(t, dir)["kubelet.kubeconfig"]; !bytes.Equal(got, want) {
		t.Errorf("the kubeconfig became\n%s", got)
	}
}

// Servers and clients may read the files at any time.
func TestRenewalThatFailsLeavesAPair(t *testing.T) {
	dir := t.TempDir()
	b := ensure(t, dir, testParams(), testTime())
	before := readCert(t, b.APIServer.Cert)
	if err := os.MkdirAll(filepath.Join(b.APIServer.Cert+unfinished, "full"), 0o700); err != nil {
		t.Fatal(err)
	}
	e := &ensurer{dir: dir, params: testParams(), now: before.NotAfter.Add(-renewBefore / 2), bundle: &Bundle{}}
	ca, err := ensureAuthority(dir, caBase, "", e.now)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := e.ensurePair("apiserver", ca, e.params.apiServer()); err == nil {
		t.Fatal("the certificate was written")
	}
	if _, err := tls.LoadX509KeyPair(b.APIServer.Cert, b.APIServer.Key); err != nil || !readCert(t, b.APIServer.Cert).Equal(before) {
		t.Errorf("the key pair changed: %v", err)
	}
}

// A CA whose certificate is deleted gets a new one for the same key. Issued certificates stay
// valid, and members with the old and the new one accept each other.
func TestCAIsRenewedWithItsKey(t *testing.T) {
	dir := t.TempDir()
	late := testTime().Add(caLifetime - 30*24*time.Hour)
	ensure(t, dir, testParams(), testTime())
	b := ensure(t, dir, testParams(), late)
	old := filepath.Join(t.TempDir(), "ca.crt")
	issued := readCert(t, b.APIServer.Cert)
	if err := os.Rename(b.CA.Cert, old); err != nil {
		t.Fatal(err)
	}
	ensure(t, dir, testParams(), late)
	if ends := readCert(t, b.CA.Cert).NotAfter; !ends.Equal(late.Add(caLifetime)) {
		t.Errorf("the new CA certificate expires on %s", ends)
	}
	for _, server := range []*x509.Certificate{issued, readCert(t, b.APIServer.Cert)} {
		for _, ca := range []string{old, b.CA.Cert} {
			if err := verify(t, server, ca, "n1", x509.ExtKeyUsageServerAuth, late); err != nil {
				t.Errorf("server certificate valid until %s, verified against CA %s: %v", server.NotAfter, ca, err)
			}
		}
	}
}

func TestRenewalDue(t *testing.T) {
	dir, began := t.TempDir(), testTime()
	if !RenewalDue(filepath.Join(dir, "none"), began) {
		t.Error("renewal is not due for a directory that cannot be read")
	}
	ensure(t, dir, testParams(), began)
	last := began.Add(caLifetime - 24*time.Hour)
	for _, step := range []struct {
		what string
		at   time.Time
		want bool
	}{
		{"new", began, false},
		{"issued while the clock was ahead", began.Add(-7 * 24 * time.Hour), true},
		{"before the middle", began.Add(leafLifetime - renewBefore - time.Hour), false},
		{"after the middle", began.Add(leafLifetime - renewBefore + time.Hour), true},
		{"as old as the authority", last, true},
	} {
		if got := RenewalDue(dir, step.at); got != step.want {
			t.Errorf("%s: due %v", step.what, got)
		}
	}
	ensure(t, dir, testParams(), last)
	if RenewalDue(dir, last.Add(time.Hour)) {
		t.Error("due again, though certificates cannot last longer than their CA")
	}
}
