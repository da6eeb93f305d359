package kubelet

import "errors"

// CloudProvider says who supplies a node's machine information. It implements a flag value.
type CloudProvider string

// The cloud providers.
const (
	NoCloud CloudProvider = "none" // the node itself
	// ExternalCloud is a cloud controller manager in the cluster. The Node is tainted until that
	// manager has set its provider ID, zone and addresses.
	ExternalCloud CloudProvider = "external"
)

// String returns the flag's value.
func (p *CloudProvider) String() string { return string(*p) }

// Type names the values of the flag.
func (p *CloudProvider) Type() string { return "none|external" }

// Set reads a cloud provider.
func (p *CloudProvider) Set(s string) error {
	if CloudProvider(s) != NoCloud && CloudProvider(s) != ExternalCloud {
		return errors.New("must be none or external; the cloud's name goes to its controller manager")
	}
	*p = CloudProvider(s)
	return nil
}
