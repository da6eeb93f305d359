package autoscale

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"maps"
	"net"
	"slices"
	"strconv"
	"strings"
	"unicode"

	corev1 "k8s.io/api/core/v1"
)

// Keys of the provider's Secret. The certificate keys are those that cert-manager and kubectl
// create secret tls use.
const (
	keyAddress = "address"
	keyCA      = "ca.crt"
)

// Settings say where the provider is.
type Settings struct {
	Address string // host and port
	// TLS is nil for a connection without encryption.
	TLS *tls.Config
}

func notInHost(r rune) bool { return r == '/' || unicode.IsSpace(r) }

// ReadSettings parses the data of the provider's Secret.
func ReadSettings(data map[string][]byte) (Settings, error) {
	// Values from files may have spaces, newlines or a byte order mark, which break addresses and
	// PEM.
	clean := func(key string) string { return strings.TrimSpace(strings.TrimPrefix(string(data[key]), "\ufeff")) }
	s := Settings{Address: clean(keyAddress)}
	if s.Address == "" {
		keys := strings.Join(slices.Sorted(maps.Keys(data)), ", ")
		return s, fmt.Errorf("key %s is missing or empty; keys that are there: %s", keyAddress, cmp.Or(keys, "none"))
	}
	host, port, err := net.SplitHostPort(s.Address)
	number, notNumber := strconv.ParseUint(port, 10, 16)
	if err != nil || notNumber != nil || number == 0 || host == "" || strings.ContainsFunc(host, notInHost) {
		return s, fmt.Errorf("%s %q: must be a host and a port, like 192.0.2.1:8086", keyAddress, s.Address)
	}
	ca, cert, key := clean(keyCA), clean(corev1.TLSCertKey), clean(corev1.TLSPrivateKeyKey)
	if ca+cert+key == "" {
		return s, nil
	}
	s.TLS = &tls.Config{MinVersion: tls.VersionTLS12, ServerName: host}
	if ca != "" {
		s.TLS.RootCAs = x509.NewCertPool()
		if !s.TLS.RootCAs.AppendCertsFromPEM([]byte(ca)) {
			return s, fmt.Errorf("%s has no certificate in PEM format", keyCA)
		}
	}
	switch {
	case cert == "" && key == "":
		return s, nil
	case cert == "":
		return s, fmt.Errorf("%s is there, %s is missing or empty", corev1.TLSPrivateKeyKey, corev1.TLSCertKey)
	case key == "":
		return s, fmt.Errorf("%s is there, %s is missing or empty", corev1.TLSCertKey, corev1.TLSPrivateKeyKey)
	}
	pair, err := tls.X509KeyPair([]byte(cert), []byte(key))
	if err != nil {
		return s, fmt.Errorf("%s and %s: %w", corev1.TLSCertKey, corev1.TLSPrivateKeyKey, err)
	}
	s.TLS.Certificates = []tls.Certificate{pair}
	return s, nil
}
