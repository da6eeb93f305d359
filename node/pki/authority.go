package pki

import (
	"crypto"
	"crypto/rand"
	"crypto/sha256"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"fmt"
	"math/big"
	"path/filepath"
	"time"
)

const (
	caLifetime = 10 * 365 * 24 * time.Hour
	// backdate lets a member whose clock is behind the issuer's use a new certificate immediately.
	backdate = 24 * time.Hour
)

// authority is a CA with its private key. All members have the same CAs.
type authority struct {
	cert *x509.Certificate
	key  crypto.Signer

	others      [][]byte // PEM certificates of other CAs that are trusted too
	crossSigned [][]byte // PEM certificates that chain this CA to earlier ones
}

// ensureAuthority loads the CA from base.crt and base.key, or creates it if there is no
// certificate.
func ensureAuthority(dir, base, name string, now time.Time) (*authority, error) {
	certPath, keyPath := filepath.Join(dir, base+".crt"), filepath.Join(dir, base+".key")
	certPEM, err := readFile(certPath)
	if err != nil {
		return nil, err
	}
	keyPEM, err := readFile(keyPath)
	if err != nil {
		return nil, err
	}
	switch {
	case certPEM != nil && keyPEM == nil:
		return nil, fmt.Errorf("read %s: it is missing while %s is there; restore it from a backup or another member", keyPath, certPath)
	case certPEM != nil:
		a, err := parseAuthority(certPEM, keyPEM)
		if err != nil {
			return nil, fmt.Errorf("load %s and its key: %w; restore both from a backup or another member", certPath, err)
		}
		if err := a.usable(now); err != nil {
			return nil, fmt.Errorf("use %s: %w", certPath, err)
		}
		return a, nil
	}
	// There is no certificate. If there is a key, an earlier call was interrupted, and the key is
	// reused.
	var key crypto.Signer
	if keyPEM != nil {
		if key, err = decodeKey(keyPEM); err != nil {
			return nil, fmt.Errorf("load %s: %w; no certificate was issued with it, remove it", keyPath, err)
		}
	} else {
		if key, err = newKey(); err != nil {
			return nil, err
		}
		if keyPEM, err = encodeKey(key); err != nil {
			return nil, err
		}
		if err := writeFile(keyPath, keyPEM); err != nil {
			return nil, err
		}
	}
	a, err := newAuthority(key, name, now)
	if err != nil {
		return nil, err
	}
	a.crossSigned = blocks(keyPEM, certBlock)
	return a, writeFile(certPath, encodeCert(a.cert))
}

func parseAuthority(certPEM, keyPEM []byte) (*authority, error) {
	cert, err := decodeCert(certPEM)
	if err != nil {
		return nil, err
	}
	key, err := decodeKey(keyPEM)
	if err != nil {
		return nil, err
	}
	if !sameKey(cert, key) {
		return nil, errKeyMismatch
	}
	if !cert.IsCA {
		return nil, errors.New("not a CA certificate")
	}
	return &authority{cert: cert, key: key, others: blocks(certPEM, certBlock)[1:], crossSigned: blocks(keyPEM, certBlock)}, nil
}

func (a *authority) usable(now time.Time) error {
	switch {
	case now.After(a.cert.NotAfter):
		return fmt.Errorf("it expired on %s; check the clock, or replace it and its key on every member and start them again",
			a.cert.NotAfter.Format(time.DateOnly))
	case now.Before(a.cert.NotBefore):
		return fmt.Errorf("it is valid from %s but the clock says %s; set the clock",
			a.cert.NotBefore.Format(time.DateTime), now.UTC().Format(time.DateTime))
	}
	return nil
}

// newAuthority creates a self-signed CA certificate for key. The name includes a hash of the key,
// so that the CAs of two clusters have different names.
func newAuthority(key crypto.Signer, name string, now time.Time) (*authority, error) {
	der, err := x509.MarshalPKIXPublicKey(key.Public())
	if err != nil {
		return nil, fmt.Errorf("encode public key: %w", err)
	}
	hash := sha256.Sum256(der)
	serial, err := newSerial()
	if err != nil {
		return nil, err
	}
	template := &x509.Certificate{
		SerialNumber:          serial,
		Subject:               pkix.Name{CommonName: fmt.Sprintf("%s-%x", name, hash[:4])},
		NotBefore:             now.Add(-backdate),
		NotAfter:              now.Add(caLifetime),
		KeyUsage:              x509.KeyUsageDigitalSignature | x509.KeyUsageCertSign | x509.KeyUsageCRLSign,
		BasicConstraintsValid: true,
		IsCA:                  true,
		SubjectKeyId:          hash[:20],
	}
	raw, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		return nil, fmt.Errorf("issue CA %s: %w", name, err)
	}
	cert, err := x509.ParseCertificate(raw)
	if err != nil {
		return nil, fmt.Errorf("issue CA %s: %w", name, err)
	}
	return &authority{cert: cert, key: key}, nil
}

func newSerial() (*big.Int, error) {
	serial, err := rand.Int(rand.Reader, new(big.Int).Lsh(big.NewInt(1), 127))
	if err != nil {
		return nil, fmt.Errorf("generate serial number: %w", err)
	}
	return serial.Add(serial, big.NewInt(1)), nil
}
