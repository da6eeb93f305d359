package pki

import (
	"crypto/x509"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"
)

// Expiry is a certificate and when it expires.
type Expiry struct {
	File      string // its base name
	Authority bool   // a CA, which [Ensure] does not renew
	At        time.Time
}

// Expiring lists the certificates in dir that expire before the given time, CAs first. It omits
// certificates that expire together with their CA.
func Expiring(dir string, before time.Time) ([]Expiry, error) {
	return list(dir, func(cert *x509.Certificate) bool { return cert.NotAfter.Before(before) })
}

// RenewalDue reports whether [Ensure] would renew a certificate in dir at time now. It also returns
// true if dir cannot be read.
func RenewalDue(dir string, now time.Time) bool {
	due, err := list(dir, func(cert *x509.Certificate) bool {
		return now.Before(cert.NotBefore) || now.After(cert.NotAfter.Add(-renewBefore))
	})
	return err != nil || slices.ContainsFunc(due, func(e Expiry) bool { return !e.Authority })
}

// list is like [Expiring] for the certificates that chosen selects.
func list(dir string, chosen func(*x509.Certificate) bool) ([]Expiry, error) {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return nil, fmt.Errorf("list key directory: %w", err)
	}
	var authorities, leaves []Expiry
	if p, err := readPeers(dir); err == nil && p != nil && chosen(p.signer.cert) {
		authorities = append(authorities, Expiry{File: PeersFile, Authority: true, At: p.signer.cert.NotAfter})
	}
	for _, entry := range entries {
		if filepath.Ext(entry.Name()) != ".crt" {
			continue
		}
		data, err := readFile(filepath.Join(dir, entry.Name()))
		if err != nil {
			return nil, err
		}
		cert, err := decodeCert(data)
		if err != nil || !chosen(cert) {
			continue // Ensure reports or replaces what cannot be read
		}
		found := Expiry{File: entry.Name(), Authority: cert.IsCA, At: cert.NotAfter}
		if cert.IsCA {
			authorities = append(authorities, found)
		} else {
			leaves = append(leaves, found)
		}
	}
	leaves = slices.DeleteFunc(leaves, func(l Expiry) bool {
		return slices.ContainsFunc(authorities, func(a Expiry) bool { return a.At.Equal(l.At) })
	})
	return append(authorities, leaves...), nil
}
