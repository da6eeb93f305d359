package pki

import (
	"bytes"
	"crypto/rand"
	"crypto/sha256"
	"crypto/x509"
	"encoding/base64"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/mootkube/moot/node/atomicfile"
)

const (
	// pendingFile holds the [Material] that the next start installs.
	pendingFile = "pending-keys.json"
	// maxCrossSigned is how many full rotations a client survives without reloading the CA
	// certificate. TLS libraries limit the length of a chain.
	maxCrossSigned = 4
)

// PlanFullRotation is like [PlanRotation], but also replaces the Kubernetes CAs and the service
// account key. It writes nothing.
func PlanFullRotation(dir string, now time.Time) (Stages, error) {
	s, err := PlanRotation(dir, now)
	if err != nil {
		return Stages{}, err
	}
	old, err := Export(dir)
	if err != nil {
		return Stages{}, err
	}
	old = old.Settled()
	next, err := NewMaterial(now)
	if err != nil {
		return Stages{}, err
	}
	chain, err := crossSign(old, next)
	if err != nil {
		return Stages{}, fmt.Errorf("cross-sign the new CA: %w", err)
	}
	next.CAKey = append(next.CAKey, chain...)
	trust, err := old.accepting(next)
	if err != nil {
		return Stages{}, err
	}
	issue, err := next.accepting(old)
	if err != nil {
		return Stages{}, err
	}
	trust.Peers, issue.Peers, next.Peers = s.Trust, s.Issue, s.Drop
	s.Full = &[3]Material{trust, issue, next}
	return s, nil
}

// crossSign signs the new CA with the old one and returns the chain that servers send with their
// certificates. Most programs read the CA certificate only at startup, and this chain lets them
// still verify the servers. It grants the old key no access.
func crossSign(old, next Material) ([]byte, error) {
	signer, err := parseAuthority(old.CACert, old.CAKey)
	if err != nil {
		return nil, err
	}
	template, err := decodeCert(next.CACert)
	if err != nil {
		return nil, err
	}
	template.SignatureAlgorithm = x509.UnknownSignatureAlgorithm // use the default for the signer's key
	raw, err := x509.CreateCertificate(rand.Reader, template, signer.cert, template.PublicKey, signer.key)
	if err != nil {
		return nil, err
	}
	chain := append([][]byte{pem.EncodeToMemory(&pem.Block{Type: certBlock, Bytes: raw})}, signer.crossSigned...)
	return slices.Concat(chain[:min(len(chain), maxCrossSigned)]...), nil
}

// accepting returns a copy of m that also accepts the certificates and tokens of other.
func (m Material) accepting(other Material) (Material, error) {
	key, err := decodeKey(other.ServiceAccountKey)
	if err != nil {
		return Material{}, err
	}
	public, err := encodePublicKey(key.Public())
	if err != nil {
		return Material{}, err
	}
	join := func(first, second []byte) []byte { return slices.Concat(bytes.TrimSpace(first), []byte("\n"), second) }
	m.CACert = join(m.CACert, other.CACert)
	m.FrontProxyCert = join(m.FrontProxyCert, other.FrontProxyCert)
	m.ServiceAccountKey = join(m.ServiceAccountKey, public)
	return m, nil
}

// Rotating reports whether the material is from the middle of a full rotation.
func (m Material) Rotating() bool { return len(blocks(m.ServiceAccountKey, publicBlock)) > 0 }

// Settled returns m without the second set of Kubernetes keys that it accepts during a full
// rotation. m must be valid.
func (m Material) Settled() Material {
	if m.Rotating() {
		m.CACert, m.FrontProxyCert = blocks(m.CACert, certBlock)[0], blocks(m.FrontProxyCert, certBlock)[0]
		m.ServiceAccountKey = blocks(m.ServiceAccountKey, keyBlock)[0]
	}
	return m
}

// Issued reports whether a service account token names the key that m signs with. It does not
// verify the signature.
func (m Material) Issued(token string) bool {
	key, err := decodeKey(m.ServiceAccountKey)
	if err != nil {
		return false
	}
	public, err := x509.MarshalPKIXPublicKey(key.Public())
	if err != nil {
		return false
	}
	encoded, _, _ := strings.Cut(token, ".")
	data, err := base64.RawURLEncoding.DecodeString(encoded)
	var header struct {
		KeyID string `json:"kid"`
	}
	sum := sha256.Sum256(public)
	return err == nil && json.Unmarshal(data, &header) == nil && header.KeyID == base64.RawURLEncoding.EncodeToString(sum[:])
}

// SetPending stores keys for the next [InstallPending]. It refuses keys that the node could not
// start with.
func SetPending(dir string, m Material, now time.Time) error {
	if err := m.Validate(); err != nil {
		return err
	}
	cluster, err := ClusterID(dir)
	if err != nil {
		return err
	}
	if cluster != m.ClusterID() {
		return ErrOtherCluster
	}
	ca, err := parseAuthority(m.CACert, m.CAKey)
	if err == nil {
		err = ca.usable(now)
	}
	if err != nil {
		return fmt.Errorf("use the new CA: %w", err)
	}
	data, err := json.Marshal(m)
	if err != nil {
		return fmt.Errorf("encode keys: %w", err)
	}
	return writeFile(filepath.Join(dir, pendingFile), data)
}

// InstallPending installs the keys from [SetPending], if there are any. Call it before [Ensure],
// while nothing uses the directory. After a crash, the next call completes the installation.
func InstallPending(dir string) error {
	path := filepath.Join(dir, pendingFile)
	data, err := readFile(path)
	if err != nil || data == nil {
		return err
	}
	var m Material
	if err := json.Unmarshal(data, &m); err != nil {
		return fmt.Errorf("read %s: %w; delete it, and the rotation writes it again", path, err)
	}
	if err := Import(dir, m); err != nil {
		return err
	}
	return errors.Join(os.Remove(path), atomicfile.SyncDir(dir))
}
