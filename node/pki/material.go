package pki

import (
	"bytes"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"time"

	"github.com/mootkube/moot/node/atomicfile"
)

// Material is the set of keys that all members share, as PEM: the CAs, the service account key, and
// the peer keys. It gives full control over the cluster.
//
// The first PEM block of each Kubernetes field signs. During a full rotation, the other accepted
// value follows it: a second certificate, or a public key for ServiceAccountKey. After a full
// rotation, CAKey is followed by its cross-signed certificates.
type Material struct {
	CACert, CAKey                 []byte
	FrontProxyCert, FrontProxyKey []byte
	ServiceAccountKey             []byte
	Peers                         []byte // content of [PeersFile]: cluster ID, peer CAs, gossip keys
}

// NewMaterial generates the keys of a new cluster.
func NewMaterial(now time.Time) (m Material, err error) {
	for name, to := range map[string][2]*[]byte{caName: {&m.CACert, &m.CAKey}, frontProxyName: {&m.FrontProxyCert, &m.FrontProxyKey}} {
		key, err := newKey()
		if err != nil {
			return Material{}, err
		}
		a, err := newAuthority(key, name, now)
		if err != nil {
			return Material{}, err
		}
		*to[0] = encodeCert(a.cert)
		if *to[1], err = encodeKey(key); err != nil {
			return Material{}, err
		}
	}
	key, err := newKey()
	if err != nil {
		return Material{}, err
	}
	if m.ServiceAccountKey, err = encodeKey(key); err != nil {
		return Material{}, err
	}
	m.Peers, err = NewPeers(now)
	return m, err
}

// LogValue keeps the keys out of logs.
func (m Material) LogValue() slog.Value { return slog.StringValue(m.String()) }

// String keeps the keys out of messages.
func (m Material) String() string { return "cluster keys (hidden)" }

// GoString keeps the keys out of messages.
func (m Material) GoString() string { return m.String() }

// ClusterID returns the cluster ID, or "" if the material is invalid.
func (m Material) ClusterID() string {
	p, err := parsePeers(m.Peers)
	if err != nil {
		return ""
	}
	return p.id()
}

// Validate checks that every field can be parsed and that the keys match their certificates.
func (m Material) Validate() error {
	if _, err := parseAuthority(m.CACert, m.CAKey); err != nil {
		return fmt.Errorf("check cluster CA: %w", err)
	}
	if _, err := parseAuthority(m.FrontProxyCert, m.FrontProxyKey); err != nil {
		return fmt.Errorf("check front proxy CA: %w", err)
	}
	if _, err := decodeKey(m.ServiceAccountKey); err != nil {
		return fmt.Errorf("check service account key: %w", err)
	}
	if _, err := parsePeers(m.Peers); err != nil {
		return fmt.Errorf("check members' keys: %w", err)
	}
	return nil
}

type materialFile struct {
	name string
	data *[]byte
}

// files returns the fields in write order: keys before certificates.
func (m *Material) files() []materialFile {
	return []materialFile{
		{caBase + ".key", &m.CAKey},
		{caBase + ".crt", &m.CACert},
		{frontProxyBase + ".key", &m.FrontProxyKey},
		{frontProxyBase + ".crt", &m.FrontProxyCert},
		{saKeyFile, &m.ServiceAccountKey},
		{PeersFile, &m.Peers},
	}
}

// Export reads the keys for a joining member from a directory that [Ensure] has completed.
func Export(dir string) (Material, error) {
	var m Material
	for _, f := range m.files() {
		data, err := os.ReadFile(filepath.Join(dir, f.name))
		if err != nil {
			return Material{}, fmt.Errorf("export cluster keys: %w", err)
		}
		*f.data = data
	}
	if err := m.Validate(); err != nil {
		return Material{}, fmt.Errorf("export cluster keys: %w", err)
	}
	return m, nil
}

// ErrOtherCluster means that the directory holds another cluster's keys.
var ErrOtherCluster = errors.New("the directory holds another cluster's keys")

// BeginImport marks dir for an import and creates it if necessary. [Ensure] refuses the directory
// until an [Import] has finished.
func BeginImport(dir string) error {
	if err := prepareDir(dir); err != nil {
		return err
	}
	return writeFile(filepath.Join(dir, joiningFile), nil)
}

// Import writes a cluster's material into dir, before the first [Ensure]. After an interruption,
// call it again with the same material. It also updates the keys of a member that missed a
// rotation. If dir belongs to another cluster, it returns [ErrOtherCluster] and changes nothing.
func Import(dir string, m Material) error {
	if err := m.Validate(); err != nil {
		return fmt.Errorf("import cluster keys: %w", err)
	}
	if err := prepareDir(dir); err != nil {
		return err
	}
	peers, err := readFile(filepath.Join(dir, PeersFile))
	if err != nil {
		return err
	}
	sameCluster := Material{Peers: peers}.ClusterID() == m.ClusterID()
	missing := 0
	for _, f := range m.files() {
		have, err := readFile(filepath.Join(dir, f.name))
		switch {
		case err != nil:
			return err
		case bytes.Equal(have, *f.data):
		case have == nil, sameCluster: // or rotated since
			missing++
		default:
			return fmt.Errorf("import cluster keys into %s: %w", dir, ErrOtherCluster)
		}
	}
	joining := filepath.Join(dir, joiningFile)
	if missing > 0 {
		if err := writeFile(joining, nil); err != nil {
			return err
		}
		for _, f := range m.files() {
			if err := writeFile(filepath.Join(dir, f.name), *f.data); err != nil {
				return err
			}
		}
	}
	if err := os.Remove(joining); err != nil && !errors.Is(err, os.ErrNotExist) {
		return fmt.Errorf("import cluster keys: %w", err)
	}
	if err := atomicfile.SyncDir(dir); err != nil {
		return fmt.Errorf("import cluster keys: %w", err)
	}
	return nil
}
