package sched

import (
	"fmt"
	"os"
	"path/filepath"

	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/clientcmd"
)

// serverName is the name that the API server's certificate is verified against. The certificate
// does not contain the proxy's address.
const serverName = "localhost"

// tenureKubeconfig writes a copy of the kubeconfig at source that points at the tenure's proxy, and
// returns its path.
func (t *tenure) tenureKubeconfig(source, name string) (string, error) {
	config, err := clientcmd.LoadFromFile(source)
	if err != nil {
		return "", fmt.Errorf("load kubeconfig %s: %w", source, err)
	}
	for _, cluster := range config.Clusters {
		cluster.Server = t.apiProxy.url()
		cluster.TLSServerName = serverName
	}
	data, err := clientcmd.Write(*config)
	if err != nil {
		return "", fmt.Errorf("encode kubeconfig of %s: %w", name, err)
	}
	return t.write(name+".kubeconfig", data)
}

// restConfig is tenureKubeconfig for Moot's own clients.
func (t *tenure) restConfig(source, name string) (*rest.Config, error) {
	path, err := t.tenureKubeconfig(source, name)
	if err != nil {
		return nil, err
	}
	config, err := clientcmd.BuildConfigFromFlags("", path)
	if err != nil {
		return nil, fmt.Errorf("load kubeconfig %s: %w", path, err)
	}
	return config, nil
}

// write puts data into a file of the tenure.
func (t *tenure) write(name string, data []byte) (string, error) {
	path := filepath.Join(t.dir, name)
	if err := os.WriteFile(path, data, 0o600); err != nil {
		return "", fmt.Errorf("write file of the tenure: %w", err)
	}
	return path, nil
}
