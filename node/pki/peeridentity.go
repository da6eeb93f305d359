package pki

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"os"
	"slices"
	"sync"
	"time"
)

// PeerIdentity provides this node's peer certificate, the trusted peer CAs and the gossip keys. It
// reloads the files when they change, so a rotation needs no restart. It is safe for concurrent
// use.
type PeerIdentity struct {
	bundle *Bundle

	mu     sync.Mutex
	seen   []fileMark
	cert   *tls.Certificate
	pool   *x509.CertPool
	keys   [][]byte
	signer *x509.Certificate
}

// fileMark detects that a file was replaced: the new file has another inode.
type fileMark struct {
	info os.FileInfo
}

func (m fileMark) same(o fileMark) bool {
	return os.SameFile(m.info, o.info) && m.info.Size() == o.info.Size() && m.info.ModTime().Equal(o.info.ModTime())
}

// PeerIdentity loads the peer certificate, the peer CAs and the gossip keys.
func (b *Bundle) PeerIdentity() (*PeerIdentity, error) {
	i := &PeerIdentity{bundle: b}
	if err := i.load(); err != nil {
		return nil, err
	}
	return i, nil
}

// TLS returns this node's certificate, with its CA in the chain, and the trusted peer CAs. While
// the files are being replaced, it returns the previous values.
func (i *PeerIdentity) TLS() (*tls.Certificate, *x509.CertPool, error) {
	i.mu.Lock()
	defer i.mu.Unlock()
	if err := i.load(); err != nil {
		return nil, nil, err
	}
	return i.cert, i.pool, nil
}

// GossipKeys returns the gossip keys: the first encrypts, all decrypt.
func (i *PeerIdentity) GossipKeys() ([][]byte, error) {
	i.mu.Lock()
	defer i.mu.Unlock()
	if err := i.load(); err != nil {
		return nil, err
	}
	return i.keys, nil
}

// Pin returns the hash of the key of the CA that signed this node's certificate. A joining machine
// uses it to authenticate this node.
func (i *PeerIdentity) Pin() (string, error) {
	i.mu.Lock()
	defer i.mu.Unlock()
	if err := i.load(); err != nil {
		return "", err
	}
	return Pin(i.signer), nil
}

// load reloads the files if one was replaced. If they are unreadable or only partly replaced, it
// keeps the previous values, if any.
func (i *PeerIdentity) load() error {
	marks, err := i.marks()
	if err == nil && slices.EqualFunc(marks, i.seen, fileMark.same) {
		return nil
	}
	if err == nil {
		err = i.read()
	}
	switch {
	case err == nil:
		i.seen = marks
	case i.cert == nil:
		return fmt.Errorf("load peer identity: %w", err)
	}
	return nil
}

func (i *PeerIdentity) marks() ([]fileMark, error) {
	var marks []fileMark
	for _, path := range []string{i.bundle.Peers, i.bundle.Peer.Cert, i.bundle.Peer.Key} {
		info, err := os.Stat(path)
		if err != nil {
			return nil, err
		}
		marks = append(marks, fileMark{info})
	}
	return marks, nil
}

func (i *PeerIdentity) read() error {
	data, err := os.ReadFile(i.bundle.Peers)
	if err != nil {
		return err
	}
	p, err := parsePeers(data)
	if err != nil {
		return fmt.Errorf("parse %s: %w", i.bundle.Peers, err)
	}
	cert, err := tls.LoadX509KeyPair(i.bundle.Peer.Cert, i.bundle.Peer.Key)
	if err != nil {
		return fmt.Errorf("load %s: %w", i.bundle.Peer.Cert, err)
	}
	pool := x509.NewCertPool()
	var signer *x509.Certificate
	for _, ca := range p.trusted {
		pool.AddCert(ca)
		if signer == nil && cert.Leaf.CheckSignatureFrom(ca) == nil {
			signer = ca
		}
	}
	if signer == nil {
		return errors.New("the certificate's CA is not trusted")
	}
	cert.Certificate = append(cert.Certificate, signer.Raw)
	i.cert, i.pool, i.keys, i.signer = &cert, pool, p.gossip, signer
	return nil
}

// Expires returns when the peer certificate expires.
func (i *PeerIdentity) Expires() time.Time {
	i.mu.Lock()
	defer i.mu.Unlock()
	return i.cert.Leaf.NotAfter
}
