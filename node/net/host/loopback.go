package host

import (
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"os"
	"runtime"
	"strings"
	"unsafe"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// Host ports also answer on 127.0.0.1. For that, the kernel must route loopback addresses over a
// pod's interface (route_localnet), which would let the pod reach servers on the node's 127.0.0.1.
// Two independent measures prevent that: a rule in the pods' table, for all interfaces, and a tc
// filter on the interface. The filter survives a flush of all nftables tables, and is removed with
// the interface. The rule works on kernels without such filters.

// InterfaceName derives the name of the host end of a pod's veth pair from the container.
// NetworkManager and systemd ignore interfaces with this prefix. The length is the kernel's limit.
func InterfaceName(containerID, ifName string) string {
	sum := sha256.Sum256([]byte(containerID + " " + ifName))
	return "veth" + hex.EncodeToString(sum[:])[:11]
}

// InterfaceExists reports whether the interface exists. It also returns true if the lookup fails.
func InterfaceExists(name string) bool {
	_, err := netlink.LinkByName(name)
	_, gone := errors.AsType[netlink.LinkNotFoundError](err)
	return !gone
}

// protectLoopback drops packets from outside to loopback addresses. It runs before the address
// translation for host ports.
func protectLoopback(conn *nftables.Conn) error {
	f := families()[0]
	chain := f.chain("guard", nftables.ChainTypeFilter, nftables.ChainHookPrerouting, nftables.ChainPriorityRaw)
	have, err := rulesOf(conn, chain)
	if err != nil || len(have) > 0 {
		return err
	}
	conn.AddTable(f.table)
	conn.AddRule(&nftables.Rule{
		Table: f.table, Chain: conn.AddChain(chain), UserData: noteData("loopback addresses are the node's own"),
		Exprs: append(append([]expr.Any{
			&expr.Meta{Key: expr.MetaKeyIIFNAME, Register: registerA},
			&expr.Cmp{Op: expr.CmpOpNeq, Register: registerA, Data: []byte("lo\x00")},
		}, within(f.dst, f.loopback, expr.CmpOpEq)...), &expr.Verdict{Kind: expr.VerdictDrop}),
	})
	return nil
}

// routeLoopback allows packets between 127.0.0.1 and the pod on the interface, for host ports. The
// rule of [protectLoopback] must already exist.
func routeLoopback(ifName string) error {
	// If the kernel does not support the filter, the nftables rule is enough.
	if err := filterLoopback(ifName); err != nil && !errors.Is(err, unix.ENOENT) && !errors.Is(err, unix.EOPNOTSUPP) &&
		!errors.Is(err, unix.EINVAL) && !errors.Is(err, unix.EPERM) && !errors.Is(err, unix.ENOSYS) {
		return err
	}
	path := "/proc/sys/net/ipv4/conf/" + ifName + "/route_localnet"
	have, err := os.ReadFile(path)
	if err == nil && strings.TrimSpace(string(have)) == "1" {
		return nil
	}
	if err = os.WriteFile(path, []byte("1"), 0); err != nil && !errors.Is(err, os.ErrNotExist) { // the pod is gone
		return fmt.Errorf("route loopback addresses on %s: %w", ifName, err)
	}
	return nil
}

// The filter's name avoids the prefixes of package ebpf, which removes such filters.
const (
	loopbackFilter         = "loopback-guard"
	loopbackFilterPriority = 1
)

// filterLoopback drops packets to loopback addresses that arrive on the interface.
func filterLoopback(ifName string) error {
	link, err := netlink.LinkByName(ifName)
	if err != nil {
		if _, gone := errors.AsType[netlink.LinkNotFoundError](err); gone {
			return nil
		}
		return fmt.Errorf("find interface %s: %w", ifName, err)
	}
	filters, err := netlink.FilterList(link, netlink.HANDLE_MIN_INGRESS)
	if err == nil {
		for _, f := range filters {
			if b, ok := f.(*netlink.BpfFilter); ok && b.Name == loopbackFilter {
				return nil
			}
		}
	}
	prog, err := loadLoopbackFilter()
	if err != nil {
		return err
	}
	defer func() { _ = unix.Close(prog) }()
	err = netlink.QdiscAdd(&netlink.GenericQdisc{
		QdiscAttrs: netlink.QdiscAttrs{LinkIndex: link.Attrs().Index, Handle: netlink.MakeHandle(0xffff, 0), Parent: netlink.HANDLE_CLSACT},
		QdiscType:  "clsact",
	})
	if err != nil && !errors.Is(err, unix.EEXIST) {
		return fmt.Errorf("add clsact qdisc to %s: %w", ifName, err)
	}
	if err := netlink.FilterReplace(&netlink.BpfFilter{
		FilterAttrs: netlink.FilterAttrs{
			LinkIndex: link.Attrs().Index, Parent: netlink.HANDLE_MIN_INGRESS, Handle: 1,
			Protocol: unix.ETH_P_IP, Priority: loopbackFilterPriority,
		},
		Fd: prog, Name: loopbackFilter, DirectAction: true,
	}); err != nil {
		return fmt.Errorf("block loopback addresses on %s: %w", ifName, err)
	}
	return nil
}

// instruction is an eBPF instruction: an opcode, two registers, an offset and an immediate.
type instruction struct {
	code, registers uint8
	offset          int16
	imm             int32
}

// loadLoopbackFilter loads a program that drops IPv4 packets to 127.0.0.0/8 and passes all others
// to the next filter. It is written as bytecode because it is tiny, and this keeps the plugin
// small.
func loadLoopbackFilter() (fd int, err error) {
	const (
		destination = 14 + 16 // behind the Ethernet header
		pass, drop  = -1, 2   // TC_ACT_UNSPEC, TC_ACT_SHOT
	)
	program := []instruction{
		{code: 0xbf, registers: 0x16},         // r6 = the packet, where the next one expects it
		{code: 0x30, imm: destination},        // r0 = its byte there
		{code: 0x15, offset: 2, imm: 127},     // if r0 == 127 goto drop
		{code: 0xb7, imm: pass}, {code: 0x95}, // return pass
		{code: 0xb7, imm: int32(drop)}, {code: 0x95}, // return drop
	}
	license := []byte("Apache-2.0\x00")
	attributes := struct {
		kind, count           uint32
		instructions, license uint64
		logLevel, logSize     uint32
		log                   uint64
		kernel, flags         uint32
	}{
		kind: unix.BPF_PROG_TYPE_SCHED_CLS, count: uint32(len(program)),
		instructions: uint64(uintptr(unsafe.Pointer(&program[0]))), license: uint64(uintptr(unsafe.Pointer(&license[0]))),
	}
	r, _, errno := unix.Syscall(unix.SYS_BPF, unix.BPF_PROG_LOAD, uintptr(unsafe.Pointer(&attributes)), unsafe.Sizeof(attributes))
	runtime.KeepAlive(program)
	runtime.KeepAlive(license)
	if errno != 0 {
		return 0, fmt.Errorf("load filter of loopback addresses: %w", errno)
	}
	return int(r), nil
}
