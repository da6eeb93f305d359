package wireguard

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/vishvananda/netlink"
	"golang.zx2c4.com/wireguard/wgctrl"
	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"
)

// Process is the argv[0] that makes the helper binary run WireGuard.
const Process = "moot-wireguard"

const (
	startWithin = 10 * time.Second // timeout for the process to start
	endWithin   = 2 * time.Second  // timeout for the process to exit
	sockets     = "/var/run/wireguard"
	tunFile     = "/dev/net/tun"
)

// Device is this node's WireGuard interface.
type Device struct {
	Name    string // of the interface
	Program string // binary that runs WireGuard if the kernel lacks it
	LogFile string // log file of that binary

	synced map[Key]Peer // as of the last Sync
}

// ErrUnsupported means that WireGuard works neither in the kernel nor in user space.
var ErrUnsupported = errors.New("this kernel has neither WireGuard nor TUN devices")

// Supported reports whether this machine can run WireGuard, in the kernel or in a process with a
// TUN interface.
func Supported() bool {
	tun, err := os.OpenFile(tunFile, os.O_RDWR, 0) // loads the kernel's module, if there is one
	if err == nil {
		return tun.Close() == nil
	}
	link := &netlink.Wireguard{LinkAttrs: netlink.LinkAttrs{Name: "moot-try"}}
	return netlink.LinkAdd(link) == nil && netlink.LinkDel(link) == nil
}

// Ensure creates the interface unless it exists. With user-space WireGuard, it also raises the
// process's priority, even if an earlier daemon started the process.
func (d *Device) Ensure() (netlink.Link, error) {
	link, err := d.findOrCreate()
	if err != nil {
		return nil, err
	}
	if !ByKernel(link) {
		_ = prioritize(d.socket()) // needs CAP_SYS_NICE; WireGuard also works without it
	}
	return link, nil
}

func (d *Device) socket() string { return filepath.Join(sockets, d.Name+".sock") }

func (d *Device) findOrCreate() (netlink.Link, error) {
	link, err := netlink.LinkByName(d.Name)
	if err == nil {
		return link, nil
	}
	if _, missing := errors.AsType[netlink.LinkNotFoundError](err); !missing {
		return nil, fmt.Errorf("find network device %s: %w", d.Name, err)
	}
	err = netlink.LinkAdd(&netlink.Wireguard{LinkAttrs: netlink.LinkAttrs{Name: d.Name}})
	if errors.Is(err, syscall.EOPNOTSUPP) {
		err = d.start()
	}
	if err != nil {
		return nil, fmt.Errorf("add network device %s: %w", d.Name, err)
	}
	return netlink.LinkByName(d.Name)
}

// start runs the userspace implementation, which outlives the daemon. It returns when the interface
// exists.
func (d *Device) start() error {
	if !Supported() {
		return ErrUnsupported
	}
	if err := os.MkdirAll(filepath.Dir(d.LogFile), 0o755); err != nil {
		return err
	}
	log, err := os.Create(d.LogFile)
	if err != nil {
		return err
	}
	defer func() { _ = log.Close() }()
	cmd := &exec.Cmd{
		Path: d.Program, Args: []string{Process, d.Name}, Stdout: log, Stderr: log,
		SysProcAttr: &syscall.SysProcAttr{Setsid: true},
	}
	if err := cmd.Start(); err != nil {
		return err
	}
	ended := make(chan error, 1)
	go func() { ended <- cmd.Wait() }()
	late := time.NewTimer(startWithin)
	defer late.Stop()
	look := time.NewTicker(10 * time.Millisecond)
	defer look.Stop()
	for {
		select {
		case err := <-ended:
			said, _ := os.ReadFile(d.LogFile)
			return fmt.Errorf("%s: %w: %s", Process, err, strings.TrimSpace(string(said)))
		case <-late.C:
			return errors.Join(fmt.Errorf("%s did not create its interface within %s", Process, startWithin), cmd.Process.Kill())
		case <-look.C:
			if _, err := d.read(); err == nil {
				return nil
			}
		}
	}
}

// ByKernel reports whether the kernel implements the interface, rather than a process.
func ByKernel(link netlink.Link) bool { return link.Type() == "wireguard" }

func (d *Device) read() (*wgtypes.Device, error) {
	client, err := wgctrl.New()
	if err != nil {
		return nil, err
	}
	defer func() { _ = client.Close() }()
	return client.Device(d.Name)
}

// Remove deletes the interface, and waits until its process, if any, has exited.
func (d *Device) Remove() error {
	link, err := netlink.LinkByName(d.Name)
	if _, missing := errors.AsType[netlink.LinkNotFoundError](err); missing {
		return nil
	}
	if err == nil {
		err = netlink.LinkDel(link)
	}
	if err != nil {
		return fmt.Errorf("remove network device %s: %w", d.Name, err)
	}
	look := time.NewTicker(10 * time.Millisecond)
	defer look.Stop()
	for late := time.Now().Add(endWithin); time.Now().Before(late); <-look.C {
		if _, err := os.Lstat(d.socket()); errors.Is(err, fs.ErrNotExist) {
			break // the process removes its socket last
		}
	}
	_ = os.Remove(sockets) // fails if other programs have sockets there
	return nil
}
