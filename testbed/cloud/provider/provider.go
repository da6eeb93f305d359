// Package provider is a sample cloud provider. A cloud controller manager calls it to look up
// machines and to create load balancers and routes. It turns each call into one or two requests to
// a [cloud.Client] and keeps no state.
//
// Its name is [Name]. It returns errors from the cloud, and the controllers retry. They delete a
// Node only if the cloud answers that its machine does not exist.
package provider

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"time"

	cloudprovider "k8s.io/cloud-provider"
	"sigs.k8s.io/yaml"

	"github.com/mootkube/moot/testbed/cloud"
)

// Name is the value of --cloud-provider, and what provider IDs begin with.
const Name = "sample"

// Config is the file that --cloud-config names.
type Config struct {
	URL     string `json:"url"`               // of the cloud's API
	Timeout string `json:"timeout,omitempty"` // of one request, 10s if empty
}

// defaultTimeout is shorter than the time in which the controllers look again.
const defaultTimeout = 10 * time.Second

// Provider is the sample's [cloudprovider.Interface].
type Provider struct{ client *cloud.Client }

var _ cloudprovider.Interface = (*Provider)(nil)

// New reads the configuration. It asks nothing of the cloud.
func New(config io.Reader) (*Provider, error) {
	if config == nil {
		return nil, errors.New("--cloud-config is missing: a YAML file with the url of the cloud")
	}
	text, err := io.ReadAll(config)
	if err != nil {
		return nil, fmt.Errorf("read cloud configuration: %w", err)
	}
	var c Config
	if err := yaml.UnmarshalStrict(text, &c); err != nil {
		return nil, fmt.Errorf("parse cloud configuration: %w", err)
	}
	timeout := defaultTimeout
	if c.Timeout != "" {
		if timeout, err = time.ParseDuration(c.Timeout); err != nil {
			return nil, fmt.Errorf("parse timeout of the cloud: %w", err)
		}
	}
	client, err := cloud.NewClient(c.URL, &http.Client{Timeout: timeout})
	if err != nil {
		return nil, err
	}
	return &Provider{client: client}, nil
}

// ProviderName is [Name].
func (p *Provider) ProviderName() string { return Name }

// Initialize does nothing: there is nothing to run beside the controllers.
func (p *Provider) Initialize(cloudprovider.ControllerClientBuilder, <-chan struct{}) {}

// InstancesV2 returns what the node controllers ask about machines.
func (p *Provider) InstancesV2() (cloudprovider.InstancesV2, bool) { return p, true }

// LoadBalancer returns what the service controller calls.
func (p *Provider) LoadBalancer() (cloudprovider.LoadBalancer, bool) { return p, true }

// Routes returns what the route controller calls.
func (p *Provider) Routes() (cloudprovider.Routes, bool) { return p, true }

// Instances is not there: InstancesV2 takes its place.
func (p *Provider) Instances() (cloudprovider.Instances, bool) { return nil, false }

// Zones is not there: InstancesV2 tells the zone of each machine.
func (p *Provider) Zones() (cloudprovider.Zones, bool) { return nil, false }

// Clusters is not there: no controller asks for it.
func (p *Provider) Clusters() (cloudprovider.Clusters, bool) { return nil, false }

// HasClusterID is true: load balancers have a name of their own, and routes are of a cluster.
func (p *Provider) HasClusterID() bool { return true }
