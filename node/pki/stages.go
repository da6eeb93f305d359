package pki

import (
	"crypto/hkdf"
	"crypto/sha256"
	"crypto/x509"
	"fmt"
	"path/filepath"
	"slices"
	"time"
)

// Stages are the three stages of a rotation of the peer keys. Each is the whole content of
// [PeersFile]. All members must apply a stage before any member applies the next. Then any two
// members always accept each other.
type Stages struct {
	Trust []byte // the new CA and gossip key are accepted; the old ones are used
	Issue []byte // the new ones are used; the old ones are accepted
	Drop  []byte // only the new ones remain

	Full *[3]Material `json:",omitempty"` // for a full rotation: all keys at each stage
}

// PlanRotation generates a new peer CA and gossip key, and returns the stages that lead to them
// from the keys in dir. It writes nothing.
func PlanRotation(dir string, now time.Time) (Stages, error) {
	old, err := readPeers(dir)
	if err != nil {
		return Stages{}, err
	}
	if old == nil {
		return Stages{}, fmt.Errorf("plan rotation: no keys in %s", dir)
	}
	signer, err := newPeerAuthority(now)
	if err != nil {
		return Stages{}, err
	}
	key, err := newGossipKey()
	if err != nil {
		return Stages{}, err
	}
	var s Stages
	for _, stage := range []struct {
		to      *[]byte
		signer  *authority
		trusted []*x509.Certificate
		gossip  [][]byte
	}{
		{&s.Trust, old.signer, []*x509.Certificate{old.signer.cert, signer.cert}, [][]byte{old.gossip[0], key}},
		{&s.Issue, signer, []*x509.Certificate{signer.cert, old.signer.cert}, [][]byte{key, old.gossip[0]}},
		{&s.Drop, signer, []*x509.Certificate{signer.cert}, [][]byte{key}},
	} {
		p := &peers{cluster: old.cluster, signer: stage.signer, trusted: stage.trusted, gossip: stage.gossip}
		if *stage.to, err = p.encode(); err != nil {
			return Stages{}, err
		}
	}
	return s, nil
}

// Reached returns how many stages have been applied in dir: 0 to 3, or 4 if a later rotation has
// begun there.
func (s Stages) Reached(dir string) (int, error) {
	have, err := readPeers(dir)
	if err != nil || have == nil {
		return 0, err
	}
	var last *peers
	for n, data := range [][]byte{s.Trust, s.Issue, s.Drop} {
		if last, err = parsePeers(data); err != nil {
			return 0, fmt.Errorf("read stage %d of rotation: %w", n+1, err)
		}
		if have.equal(last) {
			return n + 1, nil
		}
	}
	if have.signer.cert.Equal(last.signer.cert) {
		return 4, nil
	}
	return 0, nil
}

// AdoptPeers replaces the peer keys, and reissues this node's peer certificate if the signing CA
// has changed. It returns [ErrOtherCluster] for the keys of another cluster. It may be called while
// the node runs; [PeerIdentity] picks up the change.
func AdoptPeers(dir string, data []byte, node string, now time.Time) error {
	incoming, err := parsePeers(data)
	if err != nil {
		return fmt.Errorf("adopt members' keys: %w", err)
	}
	have, err := readPeers(dir)
	if err != nil {
		return err
	}
	if have == nil || have.cluster != incoming.cluster {
		return fmt.Errorf("adopt members' keys in %s: %w", dir, ErrOtherCluster)
	}
	path := filepath.Join(dir, PeersFile)
	if !have.equal(incoming) {
		if err := writeFile(path, data); err != nil {
			return err
		}
	}
	e := &ensurer{dir: dir, now: now, bundle: &Bundle{}}
	// The new certificate must name the same machine, or removing it would not lock it out.
	old, err := readFile(e.pair(peerBase).Cert)
	if err != nil {
		return err
	}
	if cert, err := decodeCert(old); err == nil { // a damaged one is replaced
		e.params.Machine = Machine(cert)
	}
	_, err = e.ensurePair(peerBase, incoming.signer, peerLeaf(node))
	return err
}

func (p *peers) equal(o *peers) bool {
	return p.cluster == o.cluster && p.signer.cert.Equal(o.signer.cert) &&
		slices.EqualFunc(p.trusted, o.trusted, (*x509.Certificate).Equal) &&
		slices.EqualFunc(p.gossip, o.gossip, slices.Equal[[]byte])
}

// SealingKey derives an encryption key for data that only members may read. It is based on the key
// of the Kubernetes CA, which every member has.
func (m Material) SealingKey() ([]byte, error) {
	key, err := decodeKey(m.CAKey)
	if err != nil {
		return nil, fmt.Errorf("derive sealing key: %w", err)
	}
	der, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return nil, fmt.Errorf("derive sealing key: %w", err)
	}
	sealing, err := hkdf.Key(sha256.New, der, nil, "moot members' keys", 32)
	if err != nil {
		return nil, fmt.Errorf("derive sealing key: %w", err)
	}
	return sealing, nil
}
