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

// Name is the value of --cloud-provider and the prefix of provider IDs.
const Name = "sample"

// Config is the file that --cloud-config names.
type Config struct {
	URL     string `json:"url"`               // of the cloud's API
	Timeout string `json:"timeout,omitempty"` // of one request, 10s if empty
}

// defaultTimeout is shorter than the controllers' resync interval.
const defaultTimeout = 10 * time.Second

// Provider is the sample's [cloudprovider.Interface].
type Provider struct{ client *cloud.Client }

var _ cloudprovider.Interface = (*Provider)(nil)

// New reads the configuration. It does not contact the cloud.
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

// InstancesV2 returns the interface for the node controllers.
func (p *Provider) InstancesV2() (cloudprovider.InstancesV2, bool) { return p, true }

// LoadBalancer returns the interface for the service controller.
func (p *Provider) LoadBalancer() (cloudprovider.LoadBalancer, bool) { return p, true }

// Routes returns the interface for the route controller.
func (p *Provider) Routes() (cloudprovider.Routes, bool) { return p, true }

// Instances is not supported; InstancesV2 replaces it.
func (p *Provider) Instances() (cloudprovider.Instances, bool) { return nil, false }

// Zones is not supported; InstancesV2 reports each machine's zone.
func (p *Provider) Zones() (cloudprovider.Zones, bool) { return nil, false }

// Clusters is not supported; no controller uses it.
func (p *Provider) Clusters() (cloudprovider.Clusters, bool) { return nil, false }

// HasClusterID returns true: load balancers have unique names, and routes belong to a cluster.
func (p *Provider) HasClusterID() bool { return true }
