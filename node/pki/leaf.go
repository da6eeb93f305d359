package pki

import (
	"bytes"
	"crypto"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"fmt"
	"net"
	"net/netip"
	"path/filepath"
	"slices"
	"time"
)

const (
	leafLifetime = 3 * 365 * 24 * time.Hour
	// renewBefore is how long before its expiry a certificate is renewed. A copy, such as one
	// embedded in a kubeconfig, stays valid for at least this long.
	renewBefore = leafLifetime / 2
)

// leaf describes a certificate to issue. It is a peer certificate if peer is set, a server
// certificate if it has names or addresses, and a client certificate otherwise.
type leaf struct {
	user   string
	groups []string
	peer   bool // both client and server; the common name is the node's

	machine string // machine ID; may be empty

	names     []string
	addresses []netip.Addr
}

func (l leaf) server() bool { return len(l.names)+len(l.addresses) > 0 }

func (l leaf) usages() []x509.ExtKeyUsage {
	switch {
	case l.peer:
		return []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth}
	case l.server():
		return []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth}
	default:
		return []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}
	}
}

// Machine returns the machine ID in a certificate. Certificates of older versions have none.
func Machine(cert *x509.Certificate) string { return cert.Subject.SerialNumber }

// issue creates a key and a certificate for l, as PEM.
func (a *authority) issue(l leaf, now time.Time) (certPEM, keyPEM []byte, err error) {
	key, err := newKey()
	if err != nil {
		return nil, nil, err
	}
	if certPEM, err = a.certify(l, key, now); err != nil {
		return nil, nil, err
	}
	if keyPEM, err = encodeKey(key); err != nil {
		return nil, nil, err
	}
	return certPEM, keyPEM, nil
}

// certify issues a certificate for l and a key, as PEM.
func (a *authority) certify(l leaf, key crypto.Signer, now time.Time) ([]byte, error) {
	serial, err := newSerial()
	if err != nil {
		return nil, err
	}
	template := &x509.Certificate{
		SerialNumber: serial,
		Subject:      pkix.Name{CommonName: l.user, Organization: l.groups, SerialNumber: l.machine},
		NotBefore:    latest(now.Add(-backdate), a.cert.NotBefore),
		NotAfter:     earliest(now.Add(leafLifetime), a.cert.NotAfter),
		KeyUsage:     x509.KeyUsageDigitalSignature,
		ExtKeyUsage:  l.usages(),
		DNSNames:     l.names,
		IPAddresses:  netIPs(l.addresses),
	}
	raw, err := x509.CreateCertificate(rand.Reader, template, a.cert, key.Public(), a.key)
	if err != nil {
		return nil, fmt.Errorf("issue certificate for %s: %w", l.user, err)
	}
	cert, err := x509.ParseCertificate(raw)
	if err != nil {
		return nil, fmt.Errorf("issue certificate for %s: %w", l.user, err)
	}
	if l.server() {
		return append(encodeCert(cert), slices.Concat(a.crossSigned...)...), nil
	}
	return encodeCert(cert), nil
}

// Reasons to issue a certificate again. For all but the first, the key is reused.
const (
	missing      = "missing"
	namesChanged = "names or addresses changed"
	noMachine    = "does not name the machine"
	noChain      = "lacks the cross-signed CA"
	notYetValid  = "not yet valid"
	expired      = "expired"
	expiresSoon  = "expires soon"
)

// reissueReason returns why the certificate and key must be issued again for l, or "" if they are valid and
// do not expire soon.
func (a *authority) reissueReason(l leaf, certPEM, keyPEM []byte, now time.Time) string {
	if certPEM == nil || keyPEM == nil {
		return missing
	}
	cert, err := decodeCert(certPEM)
	if err != nil {
		return "unreadable certificate"
	}
	key, err := decodeKey(keyPEM)
	if err != nil {
		return "unreadable key"
	}
	switch {
	case !sameKey(cert, key):
		return errKeyMismatch.Error()
	case cert.CheckSignatureFrom(a.cert) != nil:
		return "other CA"
	case now.Before(cert.NotBefore):
		return notYetValid
	case now.After(cert.NotAfter):
		return expired
	case now.After(cert.NotAfter.Add(-renewBefore)) && cert.NotAfter.Before(a.cert.NotAfter):
		return expiresSoon
	case cert.Subject.CommonName != l.user || !slices.Equal(cert.Subject.Organization, l.groups):
		return "other identity"
	case !slices.Equal(cert.ExtKeyUsage, l.usages()):
		return "other usage"
	case Machine(cert) != l.machine:
		return noMachine
	case !slices.Equal(cert.DNSNames, l.names) || !equalIPs(cert.IPAddresses, l.addresses):
		return namesChanged
	case l.server() && !bytes.HasSuffix(certPEM, slices.Concat(a.crossSigned...)): // an older version issued it
		return noChain
	}
	return ""
}

// ensurePair issues base.crt and base.key unless they are valid for l.
func (e *ensurer) ensurePair(base string, a *authority, l leaf) (Pair, error) {
	l.machine = e.params.Machine
	pair := e.pair(base)
	certPEM, err := readFile(pair.Cert)
	if err != nil {
		return Pair{}, err
	}
	keyPEM, err := readFile(pair.Key)
	if err != nil {
		return Pair{}, err
	}
	why := a.reissueReason(l, certPEM, keyPEM, e.now)
	if why == "" {
		return pair, nil
	}
	switch why {
	case namesChanged, noMachine, noChain, notYetValid, expired, expiresSoon:
		// Reuse the key. Readers then find a matching pair at every moment, even if the disk is
		// full.
		key, err := decodeKey(keyPEM)
		if err != nil {
			return Pair{}, err
		}
		if certPEM, err = a.certify(l, key, e.now); err != nil {
			return Pair{}, err
		}
	default:
		if certPEM, keyPEM, err = a.issue(l, e.now); err != nil {
			return Pair{}, err
		}
		if err := writeFile(pair.Key, keyPEM); err != nil {
			return Pair{}, err
		}
	}
	if err := writeFile(pair.Cert, certPEM); err != nil {
		return Pair{}, err
	}
	e.note(base+".crt", why)
	return pair, nil
}

func (e *ensurer) pair(base string) Pair {
	return Pair{Cert: filepath.Join(e.dir, base+".crt"), Key: filepath.Join(e.dir, base+".key")}
}

func netIPs(addrs []netip.Addr) []net.IP {
	var ips []net.IP
	for _, a := range addrs {
		ips = append(ips, a.AsSlice())
	}
	return ips
}

func equalIPs(ips []net.IP, addrs []netip.Addr) bool {
	return slices.EqualFunc(ips, addrs, func(ip net.IP, addr netip.Addr) bool {
		have, ok := netip.AddrFromSlice(ip)
		return ok && have.Unmap() == addr
	})
}

func latest(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}

func earliest(a, b time.Time) time.Time {
	if a.Before(b) {
		return a
	}
	return b
}
