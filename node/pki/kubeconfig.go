package pki

import (
	"bytes"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"

	"k8s.io/client-go/tools/clientcmd"
	clientcmdapi "k8s.io/client-go/tools/clientcmd/api"
)

const clusterName = "moot"

// ensureKubeconfig writes config to path unless the file already has that content.
func (e *ensurer) ensureKubeconfig(path string, config *clientcmdapi.Config) error {
	old, err := readFile(path)
	if err != nil {
		return err
	}
	data, err := clientcmd.Write(*config)
	if err != nil {
		return fmt.Errorf("encode %s: %w", path, err)
	}
	if bytes.Equal(data, old) {
		if err := os.Chmod(path, 0o600); err != nil { // a restore may have changed the mode
			return fmt.Errorf("protect kubeconfig: %w", err)
		}
		return nil
	}
	why := "content changed"
	if old == nil {
		why = missing
	}
	if err := writeFile(path, data); err != nil {
		return err
	}
	e.note(filepath.Base(path), why)
	return nil
}

// kubeconfig returns a configuration for reaching this node's API server as user. It refers to the
// certificate and key files, which running clients reload.
func (e *ensurer) kubeconfig(user string, identity Pair) *clientcmdapi.Config {
	server := "https://" + net.JoinHostPort("127.0.0.1", strconv.Itoa(e.params.APIPort))
	config := clientcmdapi.NewConfig()
	config.Clusters[clusterName] = &clientcmdapi.Cluster{Server: server, CertificateAuthorityData: append(encodeCert(e.ca.cert), slices.Concat(e.ca.others...)...)}
	config.AuthInfos[user] = &clientcmdapi.AuthInfo{ClientCertificate: identity.Cert, ClientKey: identity.Key}
	config.Contexts[clusterName] = &clientcmdapi.Context{Cluster: clusterName, AuthInfo: user}
	config.CurrentContext = clusterName
	return config
}
