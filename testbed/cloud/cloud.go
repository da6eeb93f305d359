// Package cloud is a small fake cloud with machines, load balancers and routes behind an HTTP API.
// The sample cloud provider in the provider folder uses it instead of a real cloud.
//
// A [Server] serves it from memory, and a [Client] calls it. Users create machines with PUT; they
// are only records, and nothing runs on them. Load balancers get an address but forward nothing.
//
//	GET             /machines?name=NAME
//	GET PUT DELETE  /machines/ID
//	GET             /load-balancers
//	GET PUT DELETE  /load-balancers/NAME
//	GET             /routes?cluster=NAME
//	GET PUT DELETE  /routes/NAME
package cloud

import (
	_ "embed" // the manifest
	"errors"
	"fmt"
	"net/netip"
)

// Manifest runs the cloud controller manager in a cluster, from the image [ManagerImage].
//
//go:embed deploy.yaml
var Manifest string

// LeaderManifest runs it on Moot's leader, in place of the Deployment in [Manifest].
//
//go:embed on-leader.yaml
var LeaderManifest string

// ManagerImage is an image of the program in the folder controller-manager.
const ManagerImage = "moot.example/cloud-controller-manager:v1"

// Power is the power state of a machine.
type Power string

// The states of a machine.
const (
	On  Power = "on"
	Off Power = "off"
)

// Machine is a virtual machine.
type Machine struct {
	ID       string       `json:"id"`
	Name     string       `json:"name"` // also the name of its Kubernetes Node
	Type     string       `json:"type"`
	Zone     string       `json:"zone"`
	Region   string       `json:"region"`
	Internal []netip.Addr `json:"internal"`
	External []netip.Addr `json:"external,omitempty"`
	Power    Power        `json:"power"`
}

func (m *Machine) valid() error {
	switch {
	case m.ID == "" || m.Name == "":
		return errors.New("a machine needs an ID and a name")
	case len(m.Internal) == 0:
		return fmt.Errorf("machine %s needs an internal address", m.ID)
	case m.Power != On && m.Power != Off:
		return fmt.Errorf("machine %s: power %q must be on or off", m.ID, m.Power)
	}
	return nil
}

// Port is a port that a load balancer forwards to NodePort on each machine.
type Port struct {
	Protocol string `json:"protocol"`
	Port     int32  `json:"port"`
	NodePort int32  `json:"nodePort"`
}

// LoadBalancer forwards connections from one address to machines.
type LoadBalancer struct {
	Name     string         `json:"name"`
	Address  netip.Addr     `json:"address"` // the cloud chooses it
	Ports    []Port         `json:"ports"`
	Sources  []netip.Prefix `json:"sources,omitempty"` // who may connect; everyone, if empty
	Machines []string       `json:"machines"`          // by ID
}

func (b *LoadBalancer) valid() error {
	if b.Name == "" || len(b.Ports) == 0 {
		return errors.New("a load balancer needs a name and a port")
	}
	for _, p := range b.Ports {
		if p.Port < 1 || p.Port > 65535 || p.NodePort < 1 || p.NodePort > 65535 {
			return fmt.Errorf("load balancer %s: port %d to %d must be between 1 and 65535", b.Name, p.Port, p.NodePort)
		}
	}
	return nil
}

// Route routes packets for a network to a machine.
type Route struct {
	Name        string       `json:"name"`
	Cluster     string       `json:"cluster"` // the cluster that owns the route
	Destination netip.Prefix `json:"destination"`
	Machine     string       `json:"machine"` // by ID; it may be gone
}

func (r *Route) valid() error {
	if r.Name == "" || r.Cluster == "" || r.Machine == "" || !r.Destination.IsValid() {
		return errors.New("a route needs a name, a cluster, a destination and a machine")
	}
	return nil
}
