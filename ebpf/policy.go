package ebpf

import (
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/asm"
	"github.com/vishvananda/netlink"
)

//go:generate go run github.com/cilium/ebpf/cmd/bpf2go -target bpfel -no-global-types -cc clang -strip llvm-strip -cflags "-O2 -g -Wall -Werror -mcpu=v3 -I/usr/include/x86_64-linux-gnu" policy bpf/policy.c

// SCTP is filtered by policies, but not balanced.
const SCTP Protocol = 132

// Policies describes the traffic that this node's pods may send and receive. It is plain data: sets
// of rules, peers and ports are identified by numbers, so that pods can share them.
type Policies struct {
	// Peers maps addresses to peer sets; the longest prefix wins. Other addresses are in set 0.
	Peers map[netip.Prefix]uint32
	// Allowed maps a rule set and a peer set to the allowed port set. Without an entry, nothing
	// passes.
	Allowed map[RulePeers]uint32
	Ports   map[uint32][]PortRange
	// Pods are this node's pods, by the interface index of the host end of their veth pair.
	Pods map[int]Pod
}

// Everything stands for all ports and protocols in [Policies.Allowed].
const Everything = 0

// RulePeers is a rule set and a peer set.
type RulePeers struct{ Rules, Peers uint32 }

// PortRange is one or more ports of a protocol.
type PortRange struct {
	Protocol    Protocol
	First, Last uint16
}

// Pod names a pod's rule sets. With 0, all traffic passes in that direction.
type Pod struct {
	Ingress, Egress uint32
	Addresses       []netip.Addr
	New             bool // it has no connections yet
}

func (p Pod) isolated() bool { return p.Ingress != 0 || p.Egress != 0 }

func (p Pod) equal(q Pod) bool { return p.Ingress == q.Ingress && p.Egress == q.Egress }

// Filter enforces policies for this node's pods. Its methods may be called concurrently. The
// programs stay attached to the pods' interfaces when the process ends, and are removed with the
// interfaces.
type Filter struct {
	coll *ebpf.Collection

	mu       sync.Mutex
	now      generation
	before   generation   // packets in flight may still use it
	unsure   bool         // an update was only partly written
	attached map[int]bool // whether an interface has the programs; unknown if it has no entry
}

// generation is one numbered version of the policies in the maps.
type generation struct {
	number uint32
	Policies
}

// entries returns the map entries for the generation's rules.
func (g generation) entries() (ports []portKey, allowed []allowedKey, numbers []uint32) {
	for number, ranges := range g.Ports {
		for _, of := range ranges {
			ports = append(ports, portKeysOf(g.number, number, of)...)
		}
	}
	allowed, numbers = keysOf(g.Allowed, func(p RulePeers) allowedKey { return allowedKey{g.number, p.Rules, p.Peers} })
	return ports, allowed, numbers
}

// OpenFilter loads the programs. A [Balancer] must be open with the same pin directory: the
// programs use its map of node addresses, because policies never block the node's own traffic to
// its pods. memory is as in [Config].
func OpenFilter(pins string, memory uint64) (*Filter, error) {
	addresses, err := ebpf.LoadPinnedMap(filepath.Join(pins, "moot_addresses"), nil)
	if err != nil {
		return nil, fmt.Errorf("find the addresses of the node: %w", err)
	}
	defer func() { _ = addresses.Close() }()
	return openFilter(addresses, pins, memory)
}

func openFilter(addresses *ebpf.Map, pins string, memory uint64) (*Filter, error) {
	if err := probeClassifier(); err != nil {
		return nil, err
	}
	spec, err := policySpec()
	if err != nil {
		return nil, err
	}
	if err := setSizes(spec, pins, memory); err != nil {
		return nil, err
	}
	coll, err := load("policy programs", spec, ebpf.CollectionOptions{MapReplacements: map[string]*ebpf.Map{"moot_addresses": addresses}})
	if err != nil {
		return nil, err
	}
	return &Filter{coll: coll, attached: map[int]bool{}}, nil
}

// probeClassifier checks that the kernel can attach programs as tc filters, which needs separate
// kernel modules.
func probeClassifier() error {
	loopback, err := netlink.LinkByName("lo")
	if err != nil {
		return fmt.Errorf("find the loopback interface: %w", err)
	}
	pass, err := ebpf.NewProgram(&ebpf.ProgramSpec{
		Type: ebpf.SchedCLS, License: "Apache-2.0", Instructions: asm.Instructions{asm.Mov.Imm(asm.R0, -1), asm.Return()},
	})
	if err != nil {
		return fmt.Errorf("load a classifier: %w", err)
	}
	defer func() { _ = pass.Close() }()
	if err := attachFilter(hook{loopback, false, podPrefix + "probe"}, pass); err != nil {
		return fmt.Errorf("attach a tc classifier: %w", err)
	}
	return removeFilters(loopback, isPodProgram)
}

// policySpec returns the spec of the programs, without the unused maps of included files.
func policySpec() (*ebpf.CollectionSpec, error) {
	spec, err := loadPolicy()
	if err != nil {
		return nil, fmt.Errorf("read policy programs: %w", err)
	}
	used := map[string]bool{}
	for _, prog := range spec.Programs {
		for _, ins := range prog.Instructions {
			used[ins.Reference()] = true
		}
	}
	maps.DeleteFunc(spec.Maps, func(name string, _ *ebpf.MapSpec) bool { return !used[name] })
	return spec, nil
}

// Close leaves the programs attached.
func (f *Filter) Close() { f.coll.Close() }

// Apply enforces the policies. Each packet sees either the old policies or the new ones, never a
// mixture. Connections of a pod that had no rules stay open. If Apply fails, the old policies stay
// in force for all pods that had rules.
func (f *Filter) Apply(p Policies) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	same := maps.Equal(p.Allowed, f.now.Allowed) && maps.EqualFunc(p.Ports, f.now.Ports, slices.Equal)
	var err error
	if same && f.now.number > 0 && !f.unsure {
		err = f.update(p)
	} else {
		err = f.replace(p)
	}
	if err != nil {
		return err
	}
	return f.attach()
}

// replace writes all policies as a new generation and switches the programs to it.
func (f *Filter) replace(p Policies) error {
	if err := f.remove(f.before); err != nil {
		return err
	}
	f.before = generation{}
	next := generation{f.now.number + 1, p}
	err := f.write(next)
	if err == nil {
		err = f.coll.Maps["moot_generation"].Put(uint32(0), next.number)
	}
	if err != nil {
		return errors.Join(fmt.Errorf("write policies: %w", err), f.remove(next))
	}
	f.before, f.now, f.unsure = f.now, next, false
	return nil
}

func (f *Filter) write(r generation) error {
	ports, allowed, numbers := r.entries()
	if err := putAll(f.coll.Maps["moot_ports"], ports, make([]uint8, len(ports))); err != nil {
		return err
	}
	if err := putAll(f.coll.Maps["moot_allowed"], allowed, numbers); err != nil {
		return err
	}
	return f.change(r.number, r.Peers, r.Pods, nil, nil)
}

// update changes only the peer sets of addresses and the rule sets of pods, entry by entry.
func (f *Filter) update(p Policies) error {
	peers, gonePeers := differences(f.now.Peers, p.Peers, func(a, b uint32) bool { return a == b })
	pods, gonePods := differences(f.now.Pods, p.Pods, Pod.equal)
	if err := f.change(f.now.number, peers, pods, gonePeers, gonePods); err != nil {
		maps.Copy(f.now.Peers, peers) // these may have been written, and must be removed later
		maps.Copy(f.now.Pods, pods)
		f.unsure = true
		return fmt.Errorf("change policies: %w", err)
	}
	f.now.Policies = p
	return nil
}

func (f *Filter) change(number uint32, peers map[netip.Prefix]uint32, pods map[int]Pod, gonePeers []netip.Prefix, gonePods []int) error {
	peerOf, podOf := func(p netip.Prefix) peerKey { return peerKeyOf(number, p) }, func(index int) podKey { return podKeyOf(number, index) }
	peerKeys, numbers := keysOf(peers, peerOf)
	if err := putAll(f.coll.Maps["moot_peers"], peerKeys, numbers); err != nil {
		return err
	}
	podKeys, which := keysOf(pods, podOf)
	rules := make([]podRules, len(which))
	for i, pod := range which {
		rules[i] = podRules{pod.Ingress, pod.Egress}
	}
	if err := putAll(f.coll.Maps["moot_pods"], podKeys, rules); err != nil {
		return err
	}
	return errors.Join(deleteAll(f.coll.Maps["moot_peers"], each(gonePeers, peerOf)), deleteAll(f.coll.Maps["moot_pods"], each(gonePods, podOf)))
}

// remove deletes a generation from the maps.
func (f *Filter) remove(r generation) error {
	ports, allowed, _ := r.entries()
	return errors.Join(
		deleteAll(f.coll.Maps["moot_ports"], ports), deleteAll(f.coll.Maps["moot_allowed"], allowed),
		f.change(r.number, nil, nil, slices.Collect(maps.Keys(r.Peers)), slices.Collect(maps.Keys(r.Pods))),
	)
}

// attach attaches the programs to the interfaces of pods that have rules, and detaches them from
// pods that have none. The rules must already be written.
func (f *Filter) attach() error {
	open := map[netip.Addr]bool{}
	for index, pod := range f.now.Pods {
		if pod.isolated() && !f.attached[index] && !pod.New {
			for _, addr := range pod.Addresses {
				open[addr] = true
			}
		}
	}
	errs := []error{f.noteConnections(open)}
	for index, pod := range f.now.Pods {
		if on, known := f.attached[index]; known && on == pod.isolated() {
			continue
		}
		if err := f.setPrograms(index, pod.isolated()); err != nil {
			errs = append(errs, err)
			continue
		}
		f.attached[index] = pod.isolated()
	}
	maps.DeleteFunc(f.attached, func(index int, _ bool) bool { _, there := f.now.Pods[index]; return !there })
	return errors.Join(append(errs, f.noteConnections(open))...) // again, for connections opened meanwhile
}

// Renew attaches the programs again, in case somebody removed them.
func (f *Filter) Renew() error {
	f.mu.Lock()
	defer f.mu.Unlock()
	var errs []error
	for index, on := range f.attached {
		if on {
			errs = append(errs, f.setPrograms(index, true))
		}
	}
	return errors.Join(errs...)
}

// Enforced reports whether the policies are in force for the pod with this interface index.
func (f *Filter) Enforced(device int) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	pod, is := f.now.Pods[device]
	return is && pod.isolated() == f.attached[device]
}

// podHooks returns the hooks of a pod's interface. Egress on the host end is ingress for the pod.
func podHooks(device netlink.Link) []hook {
	return []hook{{device, true, podPrefix + "in"}, {device, false, podPrefix + "out"}}
}

func (f *Filter) setPrograms(index int, on bool) error {
	device, err := netlink.LinkByIndex(index)
	if err != nil {
		if _, gone := errors.AsType[netlink.LinkNotFoundError](err); gone {
			return nil // the pod is gone too
		}
		return fmt.Errorf("find pod interface %d: %w", index, err)
	}
	if !on {
		return removeFilters(device, isPodProgram)
	}
	for _, h := range podHooks(device) {
		if err := attachFilter(h, f.coll.Programs[h.program]); err != nil {
			return fmt.Errorf("attach policies to interface %s: %w", device.Attrs().Name, err)
		}
	}
	return nil
}

const podPrefix = "pod_"

func isPodProgram(name string, _ uint32) bool { return strings.HasPrefix(name, podPrefix) }

// RemoveFilters detaches the programs of all [Filter]s, including those of earlier processes, from
// the interfaces of this network namespace.
func RemoveFilters() error {
	return eachFiltered(func(device netlink.Link) error { return removeFilters(device, isPodProgram) })
}

func podKeyOf(generation uint32, index int) podKey {
	return podKey{Generation: generation, Ifindex: uint32(index)}
}

// keysOf returns the entries of m, with its keys converted for a kernel map.
func keysOf[K comparable, V, Key any](m map[K]V, key func(K) Key) ([]Key, []V) {
	keys, values := make([]Key, 0, len(m)), make([]V, 0, len(m))
	for k, v := range m {
		keys, values = append(keys, key(k)), append(values, v)
	}
	return keys, values
}

func each[K, Key any](list []K, key func(K) Key) []Key {
	out := make([]Key, len(list))
	for i, k := range list {
		out[i] = key(k)
	}
	return out
}

// differences returns the entries that are new or changed in next, and the keys that next lacks.
func differences[K comparable, V any](now, next map[K]V, equal func(V, V) bool) (changed map[K]V, gone []K) {
	changed = map[K]V{}
	for k, v := range next {
		if have, is := now[k]; !is || !equal(have, v) {
			changed[k] = v
		}
	}
	for k := range now {
		if _, is := next[k]; !is {
			gone = append(gone, k)
		}
	}
	return changed, gone
}
