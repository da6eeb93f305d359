package ebpf

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"
)

// Target is a backend that is gone or suspect.
type Target struct {
	Addr     netip.AddrPort
	Protocol Protocol
	// Opening limits the disconnect to TCP connections in SYN-SENT. Established connections stay.
	Opening bool
}

// endpoint is an address and port of a protocol.
type endpoint struct {
	addr  netip.AddrPort
	proto Protocol
}

// targets maps each endpoint to its [Target.Opening].
type targets map[endpoint]bool

// open reports whether any established connections must be closed.
func (t targets) open() bool {
	for _, opening := range t {
		if !opening {
			return true
		}
	}
	return false
}

func targetsOf(gone []Target) (targets, error) {
	out := targets{}
	for _, t := range gone {
		if !t.Addr.IsValid() {
			return nil, fmt.Errorf("disconnect %s from %q: not an address and port", t.Protocol, t.Addr)
		}
		at := endpoint{netip.AddrPortFrom(t.Addr.Addr().Unmap(), t.Addr.Port()), t.Protocol}
		opening, twice := out[at]
		out[at] = t.Opening && (opening || !twice)
	}
	return out, nil
}

// Disconnect destroys the sockets that a Service connected to one of the backends, deletes the
// external connections to these backends, and returns the total count. It searches this network
// namespace, those under /run/netns, and those of the processes in the cgroup. A socket that
// connected to a backend's address directly stays. The owner of a destroyed socket gets
// ECONNABORTED from connect or read.
//
// A connected UDP socket is not destroyed. It is connected to another backend as soon as its
// Service has one, in this call or a later one, even one without targets. Until then its datagrams
// are refused.
//
// An external connection that is still opening is not deleted here: the programs choose another
// backend once the old one has left the frontend.
func (b *Balancer) Disconnect(ctx context.Context, gone []Target) (int, error) {
	dead, err := targetsOf(gone)
	if err != nil {
		return 0, err
	}
	b.destroying.Lock()
	defer b.destroying.Unlock()
	revived := b.takeRevived()
	if len(dead) == 0 && !revived {
		return 0, nil
	}
	spaces, err := b.namespaces()
	defer closeAll(spaces)
	errs := []error{err}
	if revived || dead.datagrams() {
		if err := b.reconnect(ctx, dead, spaces); err != nil {
			errs = append(errs, err)
			b.mu.Lock()
			b.revived = true // for the next call
			b.mu.Unlock()
		}
	}
	maps.DeleteFunc(dead, func(at endpoint, _ bool) bool { return b.isClosedPort(at.addr) }) // these sockets wait for a backend
	if len(dead) == 0 {
		return 0, errors.Join(errs...)
	}
	destroyHere := b.destroyer(dead)
	count := 0
	for _, space := range spaces {
		if err := ctx.Err(); err != nil {
			return count, err
		}
		err := inNamespace(space, func() error {
			n, err := destroyHere()
			count += n
			return err
		})
		if err != nil {
			errs = append(errs, fmt.Errorf("disconnect in %s: %w", space.Name(), err))
		}
	}
	if !dead.open() {
		return count, errors.Join(errs...)
	}
	n, err := b.packets.forget(func(p Protocol, at netip.AddrPort) bool {
		opening, is := dead[endpoint{at, p}]
		return is && !opening
	})
	return count + n, errors.Join(append(errs, err)...)
}

func closeAll(files []*os.File) {
	for _, f := range files {
		_ = f.Close()
	}
}

// namespaces opens each network namespace that can have sockets of Services.
func (b *Balancer) namespaces() ([]*os.File, error) {
	paths, err := namedNamespaces()
	if err != nil {
		return nil, err
	}
	paths = append(paths, "/proc/thread-self/ns/net")
	for _, pid := range b.processes() {
		paths = append(paths, "/proc/"+pid+"/ns/net")
	}
	return openNamespaces(paths), nil
}

// namedNamespaces lists the namespaces of pods and those that an administrator created.
func namedNamespaces() ([]string, error) {
	names, err := os.ReadDir("/run/netns")
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil, fmt.Errorf("list network namespaces: %w", err)
	}
	var paths []string
	for _, n := range names {
		paths = append(paths, filepath.Join("/run/netns", n.Name()))
	}
	return paths, nil
}

// openNamespaces opens each network namespace once. It skips those that no longer exist.
func openNamespaces(paths []string) []*os.File {
	var out []*os.File
	seen := map[[2]uint64]bool{}
	for _, path := range paths {
		f, openErr := os.Open(path)
		if openErr != nil {
			continue
		}
		info, statErr := f.Stat()
		var id [2]uint64
		if statErr == nil {
			if st, ok := info.Sys().(*syscall.Stat_t); ok {
				id = [2]uint64{st.Dev, st.Ino}
			}
		}
		if statErr != nil || seen[id] || !isNamespace(f) {
			_ = f.Close()
			continue
		}
		seen[id] = true
		out = append(out, f)
	}
	return out
}

// processes lists the processes in the cgroup and its descendants.
func (b *Balancer) processes() []string {
	var pids []string
	_ = filepath.WalkDir(b.cfg.Cgroup, func(path string, d os.DirEntry, err error) error {
		if err != nil || !d.IsDir() {
			return nil
		}
		procs, err := os.ReadFile(filepath.Join(path, "cgroup.procs"))
		if err != nil {
			return nil
		}
		pids = append(pids, strings.Fields(string(procs))...)
		return nil
	})
	return pids
}

// isNamespace distinguishes a namespace from its empty mount point.
func isNamespace(f *os.File) bool {
	var fs unix.Statfs_t
	return unix.Fstatfs(int(f.Fd()), &fs) == nil && fs.Type == unix.NSFS_MAGIC
}

// inNamespace runs f on a separate thread in the network namespace.
func inNamespace(space *os.File, f func() error) error {
	done := make(chan error, 1)
	go func() {
		runtime.LockOSThread() // never unlocked: the thread ends with the goroutine
		if err := unix.Setns(int(space.Fd()), unix.CLONE_NEWNET); err != nil {
			done <- fmt.Errorf("enter network namespace: %w", err)
			return
		}
		done <- f()
	}()
	return <-done
}

// socketLists list the sockets of a protocol in a network namespace, by family.
var socketLists = map[Protocol]func(uint8) ([]*netlink.Socket, error){
	TCP: netlink.SocketDiagTCP, UDP: netlink.SocketDiagUDP,
}

func (b *Balancer) destroyHere(dead targets) (int, error) {
	count := 0
	var errs []error
	for proto, list := range socketLists {
		for _, family := range []uint8{unix.AF_INET, unix.AF_INET6} {
			sockets, err := list(family)
			if err != nil {
				errs = append(errs, fmt.Errorf("list sockets: %w", err))
				continue
			}
			for _, s := range sockets {
				if !b.shouldDestroy(s, proto, dead) {
					continue
				}
				switch err := destroy(s, proto); {
				case err == nil:
					count++
				case !errors.Is(err, unix.ENOENT): // it closed meanwhile
					errs = append(errs, fmt.Errorf("destroy socket: %w", err))
				}
			}
		}
	}
	return count, errors.Join(errs...)
}

// shouldDestroy reports whether a Service connected the socket to one of the targets, and the
// socket is in a state that the target covers.
func (b *Balancer) shouldDestroy(s *netlink.Socket, proto Protocol, dead targets) bool {
	remote, ok := remoteOf(s)
	if !ok {
		return false
	}
	opening, is := dead[endpoint{remote, proto}]
	if !is || opening && (proto != TCP || s.State != netlink.TCP_SYN_SENT) {
		return false
	}
	_, viaService := b.originOf(s, proto, remote)
	return viaService
}

func remoteOf(s *netlink.Socket) (netip.AddrPort, bool) {
	addr, ok := netip.AddrFromSlice(s.ID.Destination)
	return netip.AddrPortFrom(addr.Unmap(), s.ID.DestinationPort), ok
}

func cookieOf(s *netlink.Socket) uint64 { return uint64(s.ID.Cookie[1])<<32 | uint64(s.ID.Cookie[0]) }

// originOf returns the Service address that the socket asked for, if a Service connected it to
// remote.
func (b *Balancer) originOf(s *netlink.Socket, proto Protocol, remote netip.AddrPort) (from origin, viaService bool) {
	key := originKey{Cookie: cookieOf(s), Addr: remote.Addr().As16(), Port: order(remote.Port()), Proto: uint8(proto)}
	return from, b.coll.Maps["moot_origins"].Lookup(key, &from) == nil
}

// diagRequest is struct inet_diag_req_v2 of linux/inet_diag.h.
type diagRequest struct {
	socket *netlink.Socket
	proto  Protocol
}

func (diagRequest) Len() int { return 56 }

func (r diagRequest) Serialize() []byte {
	id := r.socket.ID
	out := make([]byte, 0, r.Len())
	out = append(out, r.socket.Family, uint8(r.proto), 0, 0)
	out = binary.NativeEndian.AppendUint32(out, 0xffffffff) // in any state
	out = binary.BigEndian.AppendUint16(out, id.SourcePort)
	out = binary.BigEndian.AppendUint16(out, id.DestinationPort)
	for _, ip := range [][]byte{id.Source, id.Destination} {
		var addr [16]byte
		if a, ok := netip.AddrFromSlice(ip); ok && r.socket.Family == unix.AF_INET {
			four := a.Unmap().As4()
			copy(addr[:], four[:])
		} else if ok {
			addr = a.As16()
		}
		out = append(out, addr[:]...)
	}
	out = binary.NativeEndian.AppendUint32(out, id.Interface)
	out = binary.NativeEndian.AppendUint32(out, id.Cookie[0])
	return binary.NativeEndian.AppendUint32(out, id.Cookie[1])
}

func destroy(s *netlink.Socket, proto Protocol) error {
	req := nl.NewNetlinkRequest(nl.SOCK_DESTROY, unix.NLM_F_ACK)
	req.AddData(diagRequest{s, proto})
	_, err := req.Execute(unix.NETLINK_INET_DIAG, 0)
	return err
}
