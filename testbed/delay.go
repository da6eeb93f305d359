package testbed

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// MaxDelay is the longest delay in one direction.
const MaxDelay = time.Second

// delayState describes the delay between a node and the main bridge. The node's port is moved to a
// separate bridge with a tap. A process forwards frames, with a delay, between that tap and a tap
// on the main bridge.
type delayState struct {
	Delay   time.Duration `json:"delay"`  // in each direction
	Jitter  time.Duration `json:"jitter"` // maximum deviation from Delay
	Process process       `json:"process"`
}

// Names of a delayed node's additional interfaces.
func nearBridge(node string) string { return node + "-br" }
func nearTap(node string) string    { return node + "-near" }
func farTap(node string) string     { return node + "-far" }

// passOn is a script that waits until its process is recorded in the state. Then it execs the
// filter, which is process 1 of a pid namespace, so the switch exits with it. The filter exits when
// its standard input closes, so that is a pipe that it keeps open itself.
const passOn = `read -r _ || exit
vde_switch --daemon --hub --tap "$2" --sock hub </dev/null && mkfifo open || exit
exec wirefilter -v "hub:tap://$3" -d "$1" <>open`

// CanDelay returns an error if this host does not support Delay.
func CanDelay() error {
	for _, p := range [][2]string{{"vde_switch", "vde-switch"}, {"wirefilter", "vde-wirefilter"}} {
		if _, err := lookPath(p[0], machinePath); err != nil {
			return fmt.Errorf("delay packets: no %s here: install the package %s", p[0], p[1])
		}
	}
	return nil
}

// Delay delays every packet to or from the nodes by delay, plus or minus jitter. It replaces an
// earlier delay, and zero removes it. The delay survives a crash.
func (c *Cluster) Delay(ctx context.Context, delay, jitter time.Duration, nodes ...string) error {
	if delay < 0 || delay > MaxDelay || jitter < 0 || jitter > delay {
		return fmt.Errorf("delay packets by %s with jitter %s: want 0 to %s, and no more jitter than delay", delay, jitter, MaxDelay)
	}
	if err := CanDelay(); err != nil {
		return err
	}
	return c.withNodes(nodes, func(s *state, ns []*nodeState) error {
		for _, n := range ns {
			if err := c.endDelay(ctx, s, n); err != nil {
				return err
			}
			if delay == 0 {
				continue
			}
			if err := c.startDelay(ctx, s, n, delay, jitter); err != nil {
				return errors.Join(fmt.Errorf("delay %s: %w", n.Name, err), c.endDelay(context.WithoutCancel(ctx), s, n))
			}
		}
		return nil
	})
}

func (c *Cluster) startDelay(ctx context.Context, s *state, n *nodeState, delay, jitter time.Duration) error {
	dir := c.delayDir(n.Name)
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	logFile, err := os.Create(filepath.Join(dir, "log"))
	if err != nil {
		return err
	}
	defer func() { _ = logFile.Close() }()
	r, w, err := os.Pipe()
	if err != nil {
		return err
	}
	defer func() { _, _ = r.Close(), w.Close() }()
	late := fmt.Sprintf("%d+%d", delay.Milliseconds(), jitter.Milliseconds())
	pid, err := inNetns(c.bridgeFile(), func() (int, error) {
		return syscall.ForkExec("/bin/sh", []string{"sh", "-c", passOn, "sh", late, nearTap(n.Name), farTap(n.Name)}, &syscall.ProcAttr{
			Dir:   dir, // the full path may be too long for a socket
			Env:   []string{"PATH=" + machinePath},
			Files: []uintptr{r.Fd(), logFile.Fd(), logFile.Fd()},
			Sys:   &syscall.SysProcAttr{Setsid: true, Cloneflags: unix.CLONE_NEWPID},
		})
	})
	if err != nil {
		return err
	}
	n.Delay = &delayState{Delay: delay, Jitter: jitter}
	if n.Delay.Process, err = identify(pid); err != nil {
		return err
	}
	if err := c.save(s); err != nil {
		return err
	}
	if _, err := io.WriteString(w, "on record\n"); err != nil {
		return err
	}
	if err := c.insertDelay(ctx, n); err != nil {
		return fmt.Errorf("%w: %s", err, tail(logFile.Name(), 5))
	}
	return nil
}

func (c *Cluster) delayDir(node string) string { return c.path("delays", node) }

// insertDelay waits until the process has created the taps, and connects them and the node.
func (c *Cluster) insertDelay(ctx context.Context, n *nodeState) error {
	br, err := c.bridge()
	if err != nil {
		return err
	}
	defer br.Close()
	ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	for _, tap := range []string{nearTap(n.Name), farTap(n.Name)} {
		err := poll(ctx, 5*time.Millisecond, "wait for the link "+tap, func() (bool, error) {
			l, err := br.LinkByName(tap)
			if errors.As(err, new(netlink.LinkNotFoundError)) && n.Delay.Process.alive() {
				return false, nil
			}
			if err != nil {
				return false, err
			}
			return true, br.LinkSetUp(l)
		})
		if err != nil {
			return err
		}
	}
	snoop := false
	own := &netlink.Bridge{LinkAttrs: named(nearBridge(n.Name)), MulticastSnooping: &snoop}
	if err := br.LinkAdd(own); err != nil {
		return fmt.Errorf("add the bridge %s: %w", own.Name, err)
	}
	return errors.Join(
		br.LinkSetUp(own),
		connect(br, nearTap(n.Name), nearBridge(n.Name)),
		connect(br, farTap(n.Name), bridgeName),
		connect(br, n.Name, nearBridge(n.Name)),
	)
}

// endDelay connects a node directly to the main bridge again.
func (c *Cluster) endDelay(ctx context.Context, s *state, n *nodeState) error {
	if n.Delay == nil {
		return nil
	}
	br, err := c.bridge()
	if err != nil {
		return err
	}
	defer br.Close()
	err = errors.Join(
		connect(br, n.Name, bridgeName),
		n.Delay.Process.killAndWait(ctx, nil), // this removes the taps
		c.unplug(nearBridge(n.Name)),
		os.RemoveAll(c.delayDir(n.Name)),
	)
	if err != nil {
		return fmt.Errorf("end the delay of %s: %w", n.Name, err)
	}
	n.Delay = nil
	return c.save(s)
}

// connect adds an interface to a bridge. A node that is off has no interface until it boots.
func connect(br *netlink.Handle, port, bridge string) error {
	l, err := br.LinkByName(port)
	if errors.As(err, new(netlink.LinkNotFoundError)) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("find the link %s: %w", port, err)
	}
	to, err := br.LinkByName(bridge)
	if err != nil {
		return fmt.Errorf("find the bridge %s: %w", bridge, err)
	}
	return br.LinkSetMaster(l, to)
}

// roundTrip returns the maximum time that the node's delay adds to a round trip.
func (n *nodeState) roundTrip() time.Duration {
	if n.Delay == nil {
		return 0
	}
	return 2 * (n.Delay.Delay + n.Delay.Jitter)
}
