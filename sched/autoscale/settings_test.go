package autoscale

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"math/big"
	"net"
	"strings"
	"testing"
	"time"
)

// authority is a CA that issues certificates for 127.0.0.1.
type authority struct {
	cert *x509.Certificate
	key  *ecdsa.PrivateKey
	pem  string
}

func newAuthority(t *testing.T) authority {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	template := &x509.Certificate{
		SerialNumber: big.NewInt(1), NotAfter: time.Now().Add(time.Hour), IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign,
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		t.Fatal(err)
	}
	cert, err := x509.ParseCertificate(der)
	if err != nil {
		t.Fatal(err)
	}
	return authority{cert: cert, key: key, pem: encode("CERTIFICATE", der)}
}

func (a authority) issue(t *testing.T) (cert, key string) {
	t.Helper()
	private, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	der, err := x509.CreateCertificate(rand.Reader, &x509.Certificate{
		SerialNumber: big.NewInt(2), NotAfter: time.Now().Add(time.Hour), IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)},
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
	}, a.cert, private.Public(), a.key)
	if err != nil {
		t.Fatal(err)
	}
	bytes, err := x509.MarshalPKCS8PrivateKey(private)
	if err != nil {
		t.Fatal(err)
	}
	return encode("CERTIFICATE", der), encode("PRIVATE KEY", bytes)
}

func encode(kind string, der []byte) string {
	return string(pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der}))
}

// settingsOf reads a Secret with the given keys and values.
func settingsOf(pairs ...string) (Settings, error) {
	data := map[string][]byte{}
	for i := 0; i < len(pairs); i += 2 {
		data[pairs[i]] = []byte(pairs[i+1])
	}
	return ReadSettings(data)
}

func TestAddresses(t *testing.T) {
	for _, tt := range []struct{ name, value, want, err string }{
		{"IPv4", "192.0.2.1:8086", "192.0.2.1:8086", ""},
		{"IPv6", "[2001:db8::1]:8086", "[2001:db8::1]:8086", ""},
		{"a name", "machines.example:8086", "machines.example:8086", ""},
		{"of a file, with a newline", "192.0.2.1:8086\n", "192.0.2.1:8086", ""},
		{"of Windows", "\ufeff192.0.2.1:8086\r\n", "192.0.2.1:8086", ""},
		{"with spaces", " 192.0.2.1:8086\t", "192.0.2.1:8086", ""},
		{"empty", "", "", "key address is missing or empty; keys that are there: address"},
		{"only a newline", "\n", "", "missing or empty"},
		{"URL", "https://machines.example:8086", "", `address "https://machines.example:8086": must be a host and a port, like 192.0.2.1:8086`},
		{"URL without a port", "http://machines.example", "", "must be a host and a port"},
		{"with a path", "machines.example/v1:8086", "", "must be a host and a port"},
		{"no port", "192.0.2.1", "", "must be a host and a port"},
		{"no host", ":8086", "", "must be a host and a port"},
		{"IPv6 without brackets", "2001:db8::1:8086", "", "must be a host and a port"},
		{"port that is none", "192.0.2.1:grpc", "", "must be a host and a port"},
		{"port beyond the last", "192.0.2.1:80860", "", "must be a host and a port"},
		{"quotes of a shell", `"192.0.2.1:8086"`, "", `address "\"192.0.2.1:8086\"": must be`},
		{"two", "192.0.2.1:8086, 192.0.2.2:8086", "", "must be a host and a port"},
		{"two lines", "192.0.2.1\nport:8086", "", "must be a host and a port"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			s, err := settingsOf("address", tt.value)
			if !says(err, tt.err) || err == nil && (s.Address != tt.want || s.TLS != nil) {
				t.Errorf("%+v, %v", s, err)
			}
		})
	}
	if _, err := settingsOf("host", "192.0.2.1:8086", "Address", "192.0.2.1:8086"); !says(err, "keys that are there: Address, host") {
		t.Error(err)
	}
	if _, err := settingsOf(); !says(err, "keys that are there: none") {
		t.Error(err)
	}
}

// says reports whether err contains text. If text is empty, it reports whether err is nil.
func says(err error, text string) bool {
	if text == "" || err == nil {
		return text == "" && err == nil
	}
	return strings.Contains(err.Error(), text)
}

func TestCertificates(t *testing.T) {
	a := newAuthority(t)
	cert, key := a.issue(t)
	_, otherKey := a.issue(t)
	windows := func(text string) string { return "\ufeff" + strings.ReplaceAll(text, "\n", "\r\n") }
	for _, tt := range []struct {
		name, ca, cert, key string
		pairs               int
		err                 string
	}{
		{"all", a.pem, cert, key, 1, ""},
		{"of Windows", windows(a.pem), windows(cert), windows(key), 1, ""},
		{"with empty lines", "\n" + a.pem + "\n", "\n\n" + cert, key + "\n", 1, ""},
		{"with a comment", "# machines\n" + a.pem, cert, key, 1, ""},
		{"only the provider's", a.pem, "", "", 0, ""},
		{"only the provider's, others are blank", a.pem, "\n", " ", 0, ""},
		{"only the client's", "", cert, key, 1, ""},
		{"no key", a.pem, cert, "", 0, "tls.crt is there, tls.key is missing or empty"},
		{"blank key", a.pem, cert, "\n", 0, "tls.crt is there, tls.key is missing or empty"},
		{"no certificate", a.pem, "", key, 0, "tls.key is there, tls.crt is missing or empty"},
		{"authority in base64", "TUlJQ", "", "", 0, "ca.crt has no certificate in PEM format"},
		{"authority's key", key, "", "", 0, "ca.crt has no certificate in PEM format"},
		{"garbage", a.pem, "garbage", key, 0, "tls.crt and tls.key: tls: failed to find any PEM data in certificate input"},
		{"the wrong way round", a.pem, key, cert, 0, "tls.crt and tls.key: tls: failed to find certificate PEM data"},
		{"of different pairs", a.pem, cert, otherKey, 0, "private key does not match public key"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			s, err := settingsOf("address", "127.0.0.1:8086", "ca.crt", tt.ca, "tls.crt", tt.cert, "tls.key", tt.key)
			if !says(err, tt.err) {
				t.Fatal(err)
			}
			if err == nil && (s.TLS == nil || len(s.TLS.Certificates) != tt.pairs || s.TLS.RootCAs == nil != (tt.ca == "") || s.TLS.MinVersion < tls.VersionTLS12) {
				t.Errorf("%+v", s.TLS)
			}
		})
	}
}
