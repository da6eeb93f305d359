package balance

import (
	"errors"
	"log/slog"
	"net/netip"

	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/tools/events"
)

// Config configures a [Proxier].
type Config struct {
	NodeName  string
	NodeIPs   []netip.Addr   // this node's addresses
	Pods      []netip.Prefix // networks of all pods
	Overlay   []string       // interfaces of the pod network between nodes; they may not exist
	NodeLocal []NodeLocalService
	Recorder  events.EventRecorder
	Log       *slog.Logger
}

// NodeLocalService is a node-local Service: the daemon on every node serves it. Clients on this node use the
// local daemon while it serves, and other nodes when it is about to stop, hangs or was killed.
type NodeLocalService struct {
	Service types.NamespacedName
	// Own lists the local server addresses. If it is empty, the Service's endpoints on this node
	// are used.
	Own []netip.AddrPort
	// Serving is true if this daemon serves the Service from the start.
	Serving bool
}

func (c *Config) validate() error {
	switch {
	case c.NodeName == "":
		return errors.New("balance: no node name")
	case len(c.NodeIPs) == 0:
		return errors.New("balance: no node address")
	case c.Recorder == nil || c.Log == nil:
		return errors.New("balance: no recorder or logger")
	}
	return nil
}
