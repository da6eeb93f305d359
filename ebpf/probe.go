// Package ebpf is the kernel data plane. It balances Services without rule chains: for local
// sockets when they connect or send (bpf/sock.c), and for external packets at the network
// interfaces (bpf/packet.c). It also enforces NetworkPolicies ([Filter]). [Balancer.Apply] and
// [Balancer.Resync] write plain data into maps, and the programs choose the backends. [Probe]
// checks the kernel's support. README.md says where to start.
//
// The package owns no goroutine. The balancer's programs, maps and links are pinned: they keep
// working without the daemon, and the next daemon adopts them. A feature that cannot be probed is
// reported with the reason. A full map is an error, and never leaves a Service half served.
package ebpf

import (
	"errors"
	"fmt"
	"os"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/btf"
	"github.com/cilium/ebpf/features"
)

// Feature is a kernel feature that the data plane uses.
type Feature struct {
	Name     string
	Required bool   // without it kube-proxy has to serve
	Why      string // what it is used for
	Err      error  // why it is unusable; nil if it works
}

// Probe asks the running kernel for each feature. It needs root and takes some
// tenths of a second.
func Probe() []Feature {
	return []Feature{
		{"Moot's programs", true, "the kernel's verifier must accept them", probePrograms()},
		{"BTF", false, "lets programs call kernel functions", probeBTF()},
		{"cgroup sock_addr", true, "Service addresses are chosen when a socket connects", features.HaveProgramType(ebpf.CGroupSockAddr)},
		{"tc classifier", true, "NodePort traffic from outside", features.HaveProgramType(ebpf.SchedCLS)},
		{"NetworkPolicies", false, "the programs that enforce them", probeFilter()},
		{"XDP", false, "NodePort traffic from outside in the network driver, with --service-xdp", probeXDP()},
		{"LRU hash map", true, "connection tracking", features.HaveMapType(ebpf.LRUHash)},
		{"bpf_sock_destroy", false, "sockets to dead backends are destroyed in one pass (6.5)", probeKfunc("bpf_sock_destroy")},
	}
}

// probePrograms loads the same programs as [Open], with temporary maps.
func probePrograms() error {
	if _, err := netnsCookie(); err != nil {
		return err
	}
	return errors.Join(probeLoad(loadSock), probeLoad(loadPacket))
}

func probeFilter() error { return probeLoad(policySpec) }

func probeLoad(read func() (*ebpf.CollectionSpec, error)) error {
	spec, err := read()
	if err != nil {
		return fmt.Errorf("read programs: %w", err)
	}
	delete(spec.Programs, xdpProgram)
	for _, m := range spec.Maps {
		m.MaxEntries = 1
	}
	coll, err := ebpf.NewCollection(spec)
	if err != nil {
		return fmt.Errorf("load programs: %w", err)
	}
	coll.Close()
	return nil
}

func probeXDP() error {
	prog, err := loadXDP(nil)
	_ = prog.Close()
	return err
}

func probeBTF() error {
	if _, err := os.Stat("/sys/kernel/btf/vmlinux"); err != nil {
		return fmt.Errorf("no kernel type information: %w", err)
	}
	return nil
}

func probeKfunc(name string) error {
	defer btf.FlushKernelSpec() // frees a cache of 40 MB
	spec, err := btf.LoadKernelSpec()
	if err != nil {
		return fmt.Errorf("load kernel type information: %w", err)
	}
	var fn *btf.Func
	if err := spec.TypeByName(name, &fn); err != nil {
		if errors.Is(err, btf.ErrNotFound) {
			return errors.New("not in this kernel")
		}
		return fmt.Errorf("look up %s: %w", name, err)
	}
	return nil
}
