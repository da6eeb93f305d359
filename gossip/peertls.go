package gossip

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"slices"
)

// errNotMember means that the other end is not a member, or not the member that was dialed.
var errNotMember = errors.New("not a member of this cluster")

// serverTLS returns the TLS configuration of the port. The protocol that the client requests
// determines whether it needs a certificate.
func serverTLS(identity func() (*tls.Certificate, *x509.CertPool, error)) *tls.Config {
	return &tls.Config{
		MinVersion: tls.VersionTLS13,
		GetConfigForClient: func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
			if len(hello.SupportedProtos) != 1 {
				return nil, fmt.Errorf("%w: %d protocols offered", errNotMember, len(hello.SupportedProtos))
			}
			protocol := hello.SupportedProtos[0]
			if !slices.Contains([]string{ProtocolGossip, ProtocolStore, ProtocolHistory, ProtocolPrimary, ProtocolImages, ProtocolJoin}, protocol) {
				return nil, fmt.Errorf("%w: unknown protocol", errNotMember)
			}
			cert, roots, err := identity()
			if err != nil {
				return nil, fmt.Errorf("read identity: %w", err)
			}
			cfg := &tls.Config{
				MinVersion:             tls.VersionTLS13,
				Certificates:           []tls.Certificate{*cert},
				NextProtos:             []string{protocol},
				SessionTicketsDisabled: true, // every handshake must use the current identity
			}
			if protocol != ProtocolJoin {
				cfg.ClientAuth = tls.RequireAnyClientCert // and VerifyConnection verifies it
				cfg.VerifyConnection = func(s tls.ConnectionState) error {
					return verifyPeer(s, roots, "")
				}
			}
			return cfg, nil
		},
	}
}

// clientTLS returns the TLS configuration for dialing the named member, or any member if name is
// empty. It rejects removed machines.
func clientTLS(identity func() (*tls.Certificate, *x509.CertPool, error), removed func(string) bool, name, protocol string) (*tls.Config, error) {
	cert, roots, err := identity()
	if err != nil {
		return nil, fmt.Errorf("read identity: %w", err)
	}
	return &tls.Config{
		MinVersion:   tls.VersionTLS13,
		Certificates: []tls.Certificate{*cert},
		NextProtos:   []string{protocol},
		// A peer is identified by the common name of its certificate, not by its address.
		// VerifyConnection replaces the skipped check.
		InsecureSkipVerify: true,
		VerifyConnection: func(s tls.ConnectionState) error {
			if s.NegotiatedProtocol != protocol {
				return fmt.Errorf("%w: protocol %q agreed", errNotMember, s.NegotiatedProtocol)
			}
			if err := verifyPeer(s, roots, name); err != nil {
				return err
			}
			if removed(machineOf(s)) {
				return fmt.Errorf("%w: %s was removed", errNotMember, peerName(s))
			}
			return nil
		},
	}, nil
}

// verifyPeer checks that the peer has a certificate from the peer CA. If want is not empty, the
// certificate must have that name.
func verifyPeer(s tls.ConnectionState, roots *x509.CertPool, want string) error {
	if len(s.PeerCertificates) == 0 {
		return fmt.Errorf("%w: no certificate", errNotMember)
	}
	opts := x509.VerifyOptions{
		Roots:         roots,
		Intermediates: x509.NewCertPool(),
		KeyUsages:     []x509.ExtKeyUsage{x509.ExtKeyUsageAny}, // the CA signs only peer certificates
	}
	for _, c := range s.PeerCertificates[1:] {
		opts.Intermediates.AddCert(c)
	}
	if _, err := s.PeerCertificates[0].Verify(opts); err != nil {
		return fmt.Errorf("%w: %w", errNotMember, err)
	}
	if name := peerName(s); name == "" || want != "" && name != want {
		return fmt.Errorf("%w: it is %q, not %q", errNotMember, name, want)
	}
	return nil
}

// machineOf returns the machine ID in the peer's certificate. Certificates of older versions have
// none.
func machineOf(s tls.ConnectionState) string { return s.PeerCertificates[0].Subject.SerialNumber }

// peerName returns the common name of the peer's certificate.
func peerName(s tls.ConnectionState) string { return s.PeerCertificates[0].Subject.CommonName }
