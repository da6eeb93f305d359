package witness

import (
	"crypto/ed25519"
	"crypto/hkdf"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"strings"
	"unicode"
)

const minTokenLength = 20

var errToken = errors.New("the witness and this node have different tokens")

// CheckToken returns an error if a token is invalid.
func CheckToken(token string) error {
	if len(token) < minTokenLength || strings.ContainsFunc(token, unicode.IsSpace) {
		return fmt.Errorf("the witness's token must be one word of at least %d characters", minTokenLength)
	}
	return nil
}

// tlsConfig returns the TLS configuration for both client and server. Each derives the same key
// from the token and accepts only that key, so no certificate has to be distributed or renewed.
func tlsConfig(token string) (*tls.Config, error) {
	if err := CheckToken(token); err != nil {
		return nil, err
	}
	seed, err := hkdf.Key(sha256.New, []byte(token), nil, "moot witness", ed25519.SeedSize)
	if err != nil {
		return nil, fmt.Errorf("derive key: %w", err)
	}
	key := ed25519.NewKeyFromSeed(seed)
	public := key.Public().(ed25519.PublicKey)
	cert, err := x509.CreateCertificate(rand.Reader, &x509.Certificate{}, &x509.Certificate{}, public, key)
	if err != nil {
		return nil, fmt.Errorf("create certificate: %w", err)
	}
	return &tls.Config{
		MinVersion:         tls.VersionTLS13,
		Certificates:       []tls.Certificate{{Certificate: [][]byte{cert}, PrivateKey: key}},
		ClientAuth:         tls.RequireAnyClientCert,
		InsecureSkipVerify: true, // VerifyConnection does it
		VerifyConnection: func(s tls.ConnectionState) error {
			if len(s.PeerCertificates) == 0 || !public.Equal(s.PeerCertificates[0].PublicKey) {
				return errToken
			}
			return nil
		},
	}, nil
}
