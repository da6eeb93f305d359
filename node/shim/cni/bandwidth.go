package cni

import (
	"fmt"
	"math"

	"github.com/vishvananda/netlink"
)

// Bandwidth limits a pod's traffic in bits per second; 0 means no limit. The JSON names are those
// that runtimes use. Runtimes also pass a burst size. It is ignored, because it is so large that it
// would outlast most connections.
type Bandwidth struct {
	IngressRate uint64 `json:"ingressRate,omitempty"`
	EgressRate  uint64 `json:"egressRate,omitempty"`
}

const (
	burstsPerSecond = 10  // the burst is 100 ms of traffic
	queuesPerSecond = 40  // a packet is queued for at most 25 ms
	minRate         = 125 // bytes per second, the minimum that Kubernetes accepts
)

// limitRate limits the egress rate of an interface. The limit is removed with the interface.
func limitRate(ifName string, bitsPerSecond uint64) error {
	if bitsPerSecond == 0 {
		return nil
	}
	link, err := netlink.LinkByName(ifName)
	if err != nil {
		return fmt.Errorf("find interface %s: %w", ifName, err)
	}
	rate := max(bitsPerSecond/8, minRate)
	// A packet that is larger than the burst would never pass.
	burst := min(max(rate/burstsPerSecond, 2*uint64(link.Attrs().MTU)), math.MaxInt32)
	err = netlink.QdiscReplace(&netlink.Tbf{
		QdiscAttrs: netlink.QdiscAttrs{LinkIndex: link.Attrs().Index, Handle: netlink.MakeHandle(1, 0), Parent: netlink.HANDLE_ROOT},
		Rate:       rate,
		Limit:      uint32(min(burst+rate/queuesPerSecond, math.MaxUint32)),
		Buffer:     netlink.Xmittime(rate, uint32(burst)),
	})
	if err != nil {
		return fmt.Errorf("limit the bandwidth of %s, which needs the kernel module sch_tbf: %w", ifName, err)
	}
	return nil
}
