package api_test

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/hex"
	"encoding/pem"
	"fmt"
	"math/big"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	authenticationv1 "k8s.io/api/authentication/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/tools/clientcmd"

	"github.com/mootkube/moot/node/api"
	"github.com/mootkube/moot/node/pki"
)

// checkRenewal checks that server and client keep working after their original certificates expire.
func checkRenewal(t *testing.T, p *plane) {
	t.Helper()
	if own := p.shown(t, "apiserver-loopback-client"); time.Until(own.NotAfter) < api.RunsFor {
		t.Errorf("the server's loopback certificate expires on %s, sooner than api.RunsFor", own.NotAfter)
	}
	config, err := clientcmd.BuildConfigFromFlags("", p.keys.Volume)
	check(t, err)
	client, err := kubernetes.NewForConfig(config)
	check(t, err)
	uses := func(serving, user *x509.Certificate) {
		t.Helper()
		await(t, "server and client to use the expected certificates", func(ctx context.Context) bool {
			return p.shown(t, "localhost").Equal(serving) && seenAs(ctx, client) == fingerprint(user)
		})
	}
	user := pki.Pair{Cert: filepath.Join(p.dir, "pki", "volume.crt")}
	uses(readCertificate(t, p.keys.APIServer.Cert), readCertificate(t, user.Cert))

	ends := time.Now().Add(5 * time.Second)
	uses(p.shorten(t, p.keys.APIServer.Cert, ends), p.shorten(t, user.Cert, ends))
	p.issue(t)
	renewed := readCertificate(t, user.Cert)
	if !renewed.NotAfter.After(ends) {
		t.Fatal("the certificate was not renewed")
	}
	uses(readCertificate(t, p.keys.APIServer.Cert), renewed)
	await(t, "the first certificates to expire", func(context.Context) bool { return time.Now().After(ends) })
	if seenAs(t.Context(), client) != fingerprint(renewed) {
		t.Error("the client does not use the renewed certificate after the first one expired")
	}
}

// shown returns the certificate that the server presents for a server name.
func (p *plane) shown(t *testing.T, name string) *x509.Certificate {
	t.Helper()
	dialer := tls.Dialer{Config: &tls.Config{ServerName: name, InsecureSkipVerify: true}}
	conn, err := dialer.DialContext(t.Context(), "tcp", fmt.Sprintf("127.0.0.1:%d", p.port))
	check(t, err)
	defer conn.Close() //nolint:errcheck // nothing was written
	return conn.(*tls.Conn).ConnectionState().PeerCertificates[0]
}

// shorten replaces the certificate at path with a copy that has a different expiry time.
func (p *plane) shorten(t *testing.T, path string, ends time.Time) *x509.Certificate {
	t.Helper()
	authority, err := tls.LoadX509KeyPair(p.keys.CA.Cert, p.keys.CA.Key)
	check(t, err)
	cert := readCertificate(t, path)
	cert.NotAfter, cert.SerialNumber = ends, big.NewInt(ends.Unix())
	raw, err := x509.CreateCertificate(rand.Reader, cert, authority.Leaf, cert.PublicKey, authority.PrivateKey)
	check(t, err)
	check(t, os.WriteFile(path+".short", pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: raw}), 0o600))
	check(t, os.Rename(path+".short", path))
	return readCertificate(t, path)
}

func readCertificate(t *testing.T, path string) *x509.Certificate {
	t.Helper()
	data, err := os.ReadFile(path)
	check(t, err)
	block, _ := pem.Decode(data)
	cert, err := x509.ParseCertificate(block.Bytes)
	check(t, err)
	return cert
}

// seenAs returns the fingerprint of the certificate that the server authenticated the client with,
// or the error text.
func seenAs(ctx context.Context, client kubernetes.Interface) string {
	review, err := client.AuthenticationV1().SelfSubjectReviews().Create(ctx, &authenticationv1.SelfSubjectReview{}, metav1.CreateOptions{})
	if err != nil {
		return err.Error()
	}
	return strings.Join(review.Status.UserInfo.Extra["authentication.kubernetes.io/credential-id"], ",")
}

func fingerprint(cert *x509.Certificate) string {
	sum := sha256.Sum256(cert.Raw)
	return "X509SHA256=" + hex.EncodeToString(sum[:])
}
