// Package version names the version of Moot and of the modules that are linked into it.
package version

import "runtime/debug"

// Moot is Moot's own version.
const Moot = "0.3.0-dev"

// Versions holds the versions of Moot and of the main modules linked into it.
type Versions struct {
	Moot       string `json:"moot"`
	Kubernetes string `json:"kubernetes"`
	Containerd string `json:"containerd"`
	CoreDNS    string `json:"coredns"`
	Go         string `json:"go"`
}

// Read reads the versions of the modules linked in.
func Read() Versions {
	v := Versions{Moot: Moot}
	info, ok := debug.ReadBuildInfo()
	if !ok {
		return v
	}
	v.Go = info.GoVersion
	for _, dep := range info.Deps {
		switch dep.Path {
		case "k8s.io/kubernetes":
			v.Kubernetes = dep.Version
		case "github.com/containerd/containerd/v2":
			v.Containerd = dep.Version
		case "github.com/coredns/coredns":
			v.CoreDNS = dep.Version
		}
	}
	return v
}
