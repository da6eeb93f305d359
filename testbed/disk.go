package testbed

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// Size limits for a node's separate disk, in bytes.
const (
	MinDisk = 512 << 20
	MaxDisk = 100 << 30
)

const (
	dataDir  = "/var/lib/moot" // the daemon's data directory on a node
	leftFree = 4 << 20         // bytes that Fill leaves
)

// diskState describes a node's separate data disk: an ext4 file system in a sparse file on a loop
// device. It is mounted only in the node's mount namespace, and mount sets the loop device to
// detach on the last unmount. So both disappear with the node's processes, however they end.
type diskState struct {
	Bytes   int64 `json:"bytes"`
	Full    bool  `json:"full,omitempty"`
	Writes  int   `json:"writes,omitempty"` // limit per second; 0: no limit
	Stalled bool  `json:"stalled,omitempty"`
}

func (c *Cluster) diskFile(node string) string { return c.path("nodes", node, "disk.ext4") }

// makeDisk creates the file system unless it exists from an earlier boot.
func (c *Cluster) makeDisk(ctx context.Context, n *nodeState) error {
	file := c.diskFile(n.Name)
	if _, err := os.Stat(file); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	mkfs, err := lookPath("mkfs.ext4", machinePath)
	if err != nil {
		return fmt.Errorf("create disk: %w: install the package e2fsprogs", err)
	}
	part := file + ".part"
	out, err := exec.CommandContext(ctx, mkfs, "-q", "-F", "-m", "0", part, fmt.Sprintf("%dk", n.Disk.Bytes>>10)).CombinedOutput()
	if err != nil {
		return fmt.Errorf("create disk: %w: %s", err, out)
	}
	return os.Rename(part, file)
}

// mountDisk is a step of the node's init.
func mountDisk(disk string, b bootConfig) error {
	if b.Disk == "" {
		return nil
	}
	to := filepath.Join(disk, dataDir)
	if err := os.MkdirAll(to, 0o755); err != nil {
		return err
	}
	if out, err := exec.Command("mount", "-n", "-t", "ext4", "-o", "loop", b.Disk, to).CombinedOutput(); err != nil {
		return fmt.Errorf("mount the node's separate disk, which needs a loop device and ext4: %w: %s", err, out)
	}
	return nil
}

// waitDetached waits until no loop device uses the disk of a node that is off.
func (c *Cluster) waitDetached(ctx context.Context, n *nodeState) error {
	file, err := filepath.EvalSymlinks(c.diskFile(n.Name))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	return poll(ctx, 10*time.Millisecond, "detach the disk of "+n.Name, func() (bool, error) {
		devices, err := filepath.Glob("/sys/block/loop*/loop/backing_file")
		for _, d := range devices {
			if of, err := os.ReadFile(d); err == nil && strings.TrimSpace(string(of)) == file {
				return false, nil
			}
		}
		return err == nil, err
	})
}

// Fill fills the nodes' disks so far that their daemons refuse changes. Like SlowDown, it needs
// [Config.Disk] and survives a crash.
func (c *Cluster) Fill(_ context.Context, nodes ...string) error {
	return c.changeDisks(nodes, func(d *diskState) { d.Full = true })
}

// SlowDown limits the daemons' disk writes per second. Zero removes the limit. A change takes one
// or a few writes.
func (c *Cluster) SlowDown(_ context.Context, writes int, nodes ...string) error {
	if writes < 0 {
		return fmt.Errorf("%d writes a second: want 0 or more", writes)
	}
	return c.changeDisks(nodes, func(d *diskState) { d.Writes = writes })
}

// StallDisk blocks every write to the nodes' disks, by daemons and by pods, until Repair or until
// the node is switched off. It needs [Config.Disk].
func (c *Cluster) StallDisk(_ context.Context, nodes ...string) error {
	return c.changeDisks(nodes, func(d *diskState) { d.Stalled = true })
}

// Requests of ioctl(2) from linux/fs.h, which package unix lacks.
const (
	freezeFileSystem = 0xc0045877 // FIFREEZE
	thawFileSystem   = 0xc0045878 // FITHAW
)

// controlDisk freezes or thaws the file system on the separate disk of a node that is on. A request
// that changes nothing is not an error.
func controlDisk(n *nodeState, request uint) error {
	dir, err := os.Open(n.data())
	if err != nil {
		return err
	}
	defer func() { _ = dir.Close() }()
	// Never freeze a file system of the host.
	var data, parent unix.Stat_t
	if err := errors.Join(unix.Fstat(int(dir.Fd()), &data), unix.Stat(filepath.Dir(n.data()), &parent)); err != nil {
		return err
	}
	if data.Dev == parent.Dev {
		return errors.New("the disk is not mounted")
	}
	err = unix.IoctlSetInt(int(dir.Fd()), request, 0)
	if errors.Is(err, unix.EINVAL) || errors.Is(err, unix.EBUSY) {
		return nil
	}
	return err
}

// endDiskStall undoes StallDisk before a node is switched off. A process that waits for a frozen
// file system cannot be killed.
func endDiskStall(n *nodeState) error {
	if n.Disk == nil || !n.Disk.Stalled {
		return nil
	}
	n.Disk.Stalled = false
	if !n.Init.alive() {
		return nil
	}
	return controlDisk(n, thawFileSystem)
}

// data returns the host path of the data directory of a node that is on.
func (n *nodeState) data() string { return fmt.Sprintf("/proc/%d/root%s", n.Init.PID, dataDir) }

// Repair undoes Fill, SlowDown and StallDisk on all nodes.
func (c *Cluster) Repair(_ context.Context) error {
	s, err := c.load()
	if err != nil {
		return err
	}
	var nodes []string
	for _, n := range s.Nodes {
		if n.Disk != nil {
			nodes = append(nodes, n.Name)
		}
	}
	return c.changeDisks(nodes, func(d *diskState) { *d = diskState{Bytes: d.Bytes} })
}

func (c *Cluster) changeDisks(nodes []string, change func(*diskState)) error {
	return c.withNodes(nodes, func(s *state, ns []*nodeState) error {
		for _, n := range ns {
			if n.Disk == nil {
				return fmt.Errorf("%s has no separate disk: the cluster was created without disks", n.Name)
			}
			change(n.Disk)
			if err := c.save(s); err != nil {
				return err
			}
			if !n.Init.alive() {
				continue // the next boot does it
			}
			if err := applyDisk(s, n); err != nil {
				return err
			}
		}
		return nil
	})
}

// applyDisk applies the recorded faults to a node that is on.
func applyDisk(s *state, n *nodeState) error {
	// Thaw first, because fill writes.
	if err := controlDisk(n, thawFileSystem); err != nil {
		return fmt.Errorf("thaw the disk of %s: %w", n.Name, err)
	}
	data := n.data()
	if err := fill(filepath.Join(data, "filler"), n.Disk.Full); err != nil {
		return fmt.Errorf("fill the disk of %s: %w", n.Name, err)
	}
	var st unix.Stat_t
	if err := unix.Stat(data, &st); err != nil {
		return fmt.Errorf("find the disk of %s: %w", n.Name, err)
	}
	if err := limitWrites(s.ID, n.Name, st.Dev, n.Disk.Writes); err != nil {
		return fmt.Errorf("slow down the disk of %s: %w", n.Name, err)
	}
	if n.Disk.Stalled {
		if err := controlDisk(n, freezeFileSystem); err != nil {
			return fmt.Errorf("stall the disk of %s: %w", n.Name, err)
		}
	}
	return nil
}

// fill makes a file use up the free space if full is set, and frees that space otherwise.
func fill(file string, full bool) error {
	if !full {
		if err := os.Remove(file); !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		return nil
	}
	f, err := os.OpenFile(file, os.O_CREATE|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	defer func() { _ = f.Close() }()
	has, err := f.Stat()
	if err != nil {
		return err
	}
	var disk unix.Statfs_t
	if err := unix.Fstatfs(int(f.Fd()), &disk); err != nil {
		return err
	}
	more := int64(disk.Bavail)*disk.Bsize - leftFree
	if more <= 0 {
		return nil
	}
	return unix.Fallocate(int(f.Fd()), 0, 0, has.Size()+more)
}
