package pki

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	clientcmdapi "k8s.io/client-go/tools/clientcmd/api"
)

// Base names of the files that are equal on all members.
const (
	caBase         = "ca"
	frontProxyBase = "front-proxy-ca"
	caName         = "moot-ca"
	frontProxyName = "moot-front-proxy-ca"
	signerFile     = "ca-signer.pem"
	saKeyFile      = "service-account.key"
	saPublicFile   = "service-account.pub"
	joiningFile    = "joining" // exists while [Import] is incomplete
)

// Pair is a certificate and its key, as paths of PEM files.
type Pair struct{ Cert, Key string }

// Bundle holds the absolute paths of a node's keys, certificates and kubeconfigs.
type Bundle struct {
	CA           Pair   // signs every client and server of the cluster
	FrontProxyCA Pair   // signs the API servers' client certificates for extension API servers
	Signer       string // the one certificate in CA.Cert that CA.Key belongs to

	// Cluster is the cluster ID, which no rotation changes. Peers is the path of [PeersFile]. Peer
	// is this node's client and server certificate for connections between members; see
	// [Bundle.PeerIdentity].
	Cluster string
	Peers   string
	Peer    Pair

	ServiceAccountKey    string // signs service account tokens
	ServiceAccountPublic string // verifies them

	APIServer        Pair // serves the Kubernetes API
	KubeletServing   Pair // serves the kubelet's API
	KubeletClient    Pair // the API server as a client of kubelets
	FrontProxyClient Pair // the API server as a client of extension API servers

	// Kubeconfigs for this node's own clients. They refer to the certificate files, so clients pick
	// up renewals.
	Admin, Kubelet, ControllerManager, Scheduler, Leader, Proxy, DNS, Volume string

	// Issued lists the files that were written, in order and with the reason. It is empty if all
	// files were valid.
	Issued []Issued
}

// Issued is a file that was written, and what was wrong with the old one.
type Issued struct{ File, Why string }

// ensurer holds the state of one call of [Ensure].
type ensurer struct {
	dir    string
	params Params
	now    time.Time
	ca     *authority
	bundle *Bundle
}

func (e *ensurer) note(file, why string) {
	e.bundle.Issued = append(e.bundle.Issued, Issued{File: file, Why: why})
}

// Ensure creates or renews everything in dir that is missing or invalid at time now, and returns
// the paths. dir must be absolute. Ensure may be called while the node runs, because it does not
// touch valid files.
func Ensure(dir string, p Params, now time.Time) (*Bundle, error) {
	if err := p.Validate(); err != nil {
		return nil, fmt.Errorf("check key parameters: %w", err)
	}
	if now.Before(clockFloor()) {
		return nil, fmt.Errorf("issue certificates: the clock says %s; set it first", now.UTC().Format(time.DateTime))
	}
	if err := prepareDir(dir); err != nil {
		return nil, err
	}
	if _, err := os.Lstat(filepath.Join(dir, joiningFile)); !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("use %s: importing a cluster's keys was interrupted; join again, restore again, or remove the directory to start a new cluster", dir)
	}
	e := &ensurer{dir: dir, params: p, now: now, bundle: &Bundle{}}
	if err := e.ensureAll(); err != nil {
		return nil, err
	}
	return e.bundle, nil
}

func (e *ensurer) ensureAll() error {
	var err error
	if e.ca, err = ensureAuthority(e.dir, caBase, caName, e.now); err != nil {
		return err
	}
	frontProxy, err := ensureAuthority(e.dir, frontProxyBase, frontProxyName, e.now)
	if err != nil {
		return err
	}
	e.bundle.CA, e.bundle.FrontProxyCA = e.pair(caBase), e.pair(frontProxyBase)
	if err := e.ensureSigner(); err != nil {
		return err
	}
	if err := e.ensureServiceAccountKey(); err != nil {
		return err
	}
	if err := e.ensurePeers(); err != nil {
		return err
	}
	pairs := []struct {
		base string
		by   *authority
		leaf leaf
		to   *Pair
	}{
		{"apiserver", e.ca, e.params.apiServer(), &e.bundle.APIServer},
		{"kubelet-serving", e.ca, e.params.kubelet(), &e.bundle.KubeletServing},
		{"apiserver-kubelet-client", e.ca, leaf{user: UserKubeletClient, groups: []string{GroupKubeletAPI}}, &e.bundle.KubeletClient},
		{"front-proxy-client", frontProxy, leaf{user: UserFrontProxy}, &e.bundle.FrontProxyClient},
	}
	for _, p := range pairs {
		if *p.to, err = e.ensurePair(p.base, p.by, p.leaf); err != nil {
			return err
		}
	}
	for _, c := range clients(e.params.NodeName) {
		pair, err := e.ensurePair(c.file, e.ca, c.leaf)
		if err != nil {
			return err
		}
		path := filepath.Join(e.dir, c.file+".kubeconfig")
		if err := e.ensureKubeconfig(path, e.kubeconfig(c.leaf.user, pair)); err != nil {
			return err
		}
		*c.path(e.bundle) = path
	}
	if e.params.AdminKubeconfig == "" {
		return nil
	}
	admin := e.kubeconfig(UserAdmin, e.pair(adminBase))
	if err := clientcmdapi.FlattenConfig(admin); err != nil { // embeds the certificate and key
		return fmt.Errorf("complete the administrator's kubeconfig: %w", err)
	}
	return e.ensureKubeconfig(e.params.AdminKubeconfig, admin)
}

// ensureSigner writes the signing certificate to a separate file while several CAs are trusted.
// Upstream's signer refuses a file with more than one certificate.
func (e *ensurer) ensureSigner() error {
	path, want := filepath.Join(e.dir, signerFile), encodeCert(e.ca.cert)
	if len(e.ca.others) == 0 {
		e.bundle.Signer = e.bundle.CA.Cert
		return os.RemoveAll(path)
	}
	e.bundle.Signer = path
	if have, err := readFile(path); err != nil || bytes.Equal(have, want) {
		return err
	}
	return writeFile(path, want)
}

// ensureServiceAccountKey loads or creates the key that signs service account tokens, and writes
// the public key file from it.
func (e *ensurer) ensureServiceAccountKey() error {
	keyPath, publicPath := filepath.Join(e.dir, saKeyFile), filepath.Join(e.dir, saPublicFile)
	keyPEM, err := readFile(keyPath)
	if err != nil {
		return err
	}
	publicPEM, err := readFile(publicPath)
	if err != nil {
		return err
	}
	if keyPEM == nil {
		if publicPEM != nil {
			return fmt.Errorf("read %s: it is missing while %s is there; restore it from a backup or another member", keyPath, publicPath)
		}
		key, err := newKey()
		if err != nil {
			return err
		}
		if keyPEM, err = encodeKey(key); err != nil {
			return err
		}
		if err := writeFile(keyPath, keyPEM); err != nil {
			return err
		}
	}
	key, err := decodeKey(keyPEM)
	if err != nil {
		return fmt.Errorf("load %s: %w; restore it from a backup or another member", keyPath, err)
	}
	want, err := encodePublicKey(key.Public())
	if err != nil {
		return err
	}
	want = append(want, slices.Concat(blocks(keyPEM, publicBlock)...)...)
	if !bytes.Equal(publicPEM, want) {
		if err := writeFile(publicPath, want); err != nil {
			return err
		}
	}
	e.bundle.ServiceAccountKey, e.bundle.ServiceAccountPublic = keyPath, publicPath
	return nil
}
