package pki

import (
	"bytes"
	"crypto"
	"crypto/rand"
	"crypto/sha256"
	"crypto/x509"
	"encoding/hex"
	"encoding/pem"
	"errors"
	"fmt"
	"path/filepath"
	"time"
)

const (
	// PeersFile contains the peer keys: the cluster ID, the signing peer CA (certificate, then
	// key), other trusted peer CAs, and the gossip keys. They are in one file so that a rotation
	// replaces them atomically. The file is equal on all members.
	PeersFile = "peers.pem"
	peerBase  = "peer" // base name of this node's peer certificate

	clusterBlock = "MOOT CLUSTER ID"
	gossipBlock  = "MOOT GOSSIP KEY"

	// GossipKeyBytes is the length of a gossip key: AES-256.
	GossipKeyBytes = 32
	// maxPeerParts limits the number of CAs and of gossip keys. A rotation needs two of each.
	maxPeerParts = 4
)

// peers is the content of [PeersFile]. The peer CA signs only peer certificates, so a Kubernetes
// client cannot act as a member, and a peer certificate gives no access to the API.
type peers struct {
	cluster [sha256.Size]byte   // hash of the first CA's public key; survives rotations
	signer  *authority          // issues this node's certificate
	trusted []*x509.Certificate // starts with the signer's certificate
	gossip  [][]byte            // the first encrypts, all decrypt
}

func newPeers(now time.Time) (*peers, error) {
	signer, err := newPeerAuthority(now)
	if err != nil {
		return nil, err
	}
	key, err := newGossipKey()
	if err != nil {
		return nil, err
	}
	return &peers{
		cluster: sha256.Sum256(signer.cert.RawSubjectPublicKeyInfo),
		signer:  signer, trusted: []*x509.Certificate{signer.cert}, gossip: [][]byte{key},
	}, nil
}

func newPeerAuthority(now time.Time) (*authority, error) {
	key, err := newKey()
	if err != nil {
		return nil, err
	}
	return newAuthority(key, "moot-peer-ca", now)
}

func newGossipKey() ([]byte, error) {
	key := make([]byte, GossipKeyBytes)
	if _, err := rand.Read(key); err != nil {
		return nil, fmt.Errorf("generate gossip key: %w", err)
	}
	return key, nil
}

// id returns the cluster ID as text, for messages and for gossip.
func (p *peers) id() string { return hex.EncodeToString(p.cluster[:16]) }

func (p *peers) encode() ([]byte, error) {
	key, err := encodeKey(p.signer.key)
	if err != nil {
		return nil, err
	}
	var out bytes.Buffer
	out.Write(pem.EncodeToMemory(&pem.Block{Type: clusterBlock, Bytes: p.cluster[:]}))
	out.Write(encodeCert(p.signer.cert))
	out.Write(key)
	for _, cert := range p.trusted[1:] {
		out.Write(encodeCert(cert))
	}
	for _, key := range p.gossip {
		out.Write(pem.EncodeToMemory(&pem.Block{Type: gossipBlock, Bytes: key}))
	}
	return out.Bytes(), nil
}

func parsePeers(data []byte) (*peers, error) {
	p := &peers{}
	var cluster []byte
	var key crypto.Signer
	for rest := data; ; {
		var block *pem.Block
		if block, rest = pem.Decode(rest); block == nil {
			break
		}
		switch block.Type {
		case clusterBlock:
			cluster = block.Bytes
		case certBlock:
			cert, err := x509.ParseCertificate(block.Bytes)
			if err != nil {
				return nil, fmt.Errorf("parse CA certificate: %w", err)
			}
			p.trusted = append(p.trusted, cert)
		case keyBlock:
			var err error
			if key, err = parseKey(block.Bytes); err != nil {
				return nil, err
			}
		case gossipBlock:
			p.gossip = append(p.gossip, block.Bytes)
		}
	}
	if len(cluster) != sha256.Size {
		return nil, fmt.Errorf("no %q block in it", clusterBlock)
	}
	p.cluster = [sha256.Size]byte(cluster)
	if len(p.trusted) == 0 || key == nil {
		return nil, errors.New("no CA certificate and key in it")
	}
	p.signer = &authority{cert: p.trusted[0], key: key}
	return p, p.valid()
}

func (p *peers) valid() error {
	switch {
	case !sameKey(p.signer.cert, p.signer.key):
		return errKeyMismatch
	case len(p.trusted) > maxPeerParts || len(p.gossip) > maxPeerParts:
		return fmt.Errorf("more than %d CAs or gossip keys in it", maxPeerParts)
	case len(p.gossip) == 0:
		return fmt.Errorf("no %q block in it", gossipBlock)
	}
	for _, cert := range p.trusted {
		if !cert.IsCA {
			return errors.New("not a CA certificate")
		}
	}
	for _, key := range p.gossip {
		if len(key) != GossipKeyBytes {
			return fmt.Errorf("a gossip key has %d bytes, not %d", len(key), GossipKeyBytes)
		}
	}
	return nil
}

// readPeers loads [PeersFile]. It returns nil if the file does not exist.
func readPeers(dir string) (*peers, error) {
	path := filepath.Join(dir, PeersFile)
	data, err := readFile(path)
	if err != nil || data == nil {
		return nil, err
	}
	p, err := parsePeers(data)
	if err != nil {
		return nil, fmt.Errorf("load %s: %w; restore it from a backup or another member", path, err)
	}
	return p, nil
}

// ensurePeers loads the peer keys, or creates them for a new cluster. It issues this node's peer
// certificate if necessary.
func (e *ensurer) ensurePeers() error {
	p, err := readPeers(e.dir)
	if err != nil {
		return err
	}
	path := filepath.Join(e.dir, PeersFile)
	if p == nil {
		leaf, err := readFile(e.pair(peerBase).Cert)
		if err != nil {
			return err
		}
		if leaf != nil {
			return fmt.Errorf("read %s: it is missing while %s is there; restore it from a backup or another member", path, e.pair(peerBase).Cert)
		}
		if p, err = newPeers(e.now); err != nil {
			return err
		}
		data, err := p.encode()
		if err != nil {
			return err
		}
		if err := writeFile(path, data); err != nil {
			return err
		}
	}
	if err := p.signer.usable(e.now); err != nil {
		return fmt.Errorf("use %s: %w", path, err)
	}
	e.bundle.Peers, e.bundle.Cluster = path, p.id()
	e.bundle.Peer, err = e.ensurePair(peerBase, p.signer, peerLeaf(e.params.NodeName))
	return err
}

func peerLeaf(node string) leaf { return leaf{user: node, peer: true} }

// Pin returns the hash of a CA's public key, in the form that join tokens use.
func Pin(cert *x509.Certificate) string {
	sum := sha256.Sum256(cert.RawSubjectPublicKeyInfo)
	return hex.EncodeToString(sum[:])
}

// ClusterID returns the ID of the cluster whose keys are in dir, or "" if there are none.
func ClusterID(dir string) (string, error) {
	p, err := readPeers(dir)
	if err != nil || p == nil {
		return "", err
	}
	return p.id(), nil
}

// NewPeers generates the peer keys of a new cluster, for [Material.Peers].
func NewPeers(now time.Time) ([]byte, error) {
	p, err := newPeers(now)
	if err != nil {
		return nil, err
	}
	return p.encode()
}
