// Package services is the leader's work on Services. It maintains the endpoints of default/kubernetes,
// repairs IPAddress objects, moves Services that got the same address on two sides of a partition, and
// assigns addresses to LoadBalancer Services. Each method of [Controllers] blocks until its context ends.
package services

import (
	"log/slog"
	"net/netip"

	utilnet "k8s.io/apimachinery/pkg/util/net"
	"k8s.io/client-go/tools/record"
)

// Controllers holds what the controllers of this package share.
type Controllers struct {
	APIServers func() []netip.AddrPort // those that are reachable
	NodePorts  utilnet.PortRange
	Events     record.EventRecorder
	Log        *slog.Logger
}
