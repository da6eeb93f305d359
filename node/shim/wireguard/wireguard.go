// Package wireguard runs WireGuard in user space on nodes whose kernel lacks it.
//
// It is a separate process, so that pods can reach each other while the daemon is down. It uses the
// protocol's reference implementation. The daemon configures it through a socket, in the same way
// as a kernel interface.
package wireguard

import (
	"fmt"
	"log"
	"os"
	"os/signal"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
	"golang.zx2c4.com/wireguard/conn"
	"golang.zx2c4.com/wireguard/device"
	"golang.zx2c4.com/wireguard/ipc"
	"golang.zx2c4.com/wireguard/tun"
)

// Name is the name by which the daemon starts this process.
const Name = "moot-wireguard"

// Main creates an interface and serves it until it is deleted or the process gets a signal. It
// returns the exit status.
func Main(link string) int {
	if err := run(link); err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	return 0
}

// rateLimited prints at most one line per second. While the network is down, every packet causes a
// line.
func rateLimited(print func(string, ...any)) func(string, ...any) {
	var last atomic.Int64
	return func(format string, args ...any) {
		now, before := time.Now().Unix(), last.Load()
		if now != before && last.CompareAndSwap(before, now) {
			print(format, args...)
		}
	}
}

func run(link string) error {
	network, err := tun.CreateTUN(link, device.DefaultMTU)
	if err != nil {
		return fmt.Errorf("create interface %s: %w", link, err)
	}
	socket, err := ipc.UAPIOpen(link)
	if err != nil {
		return fmt.Errorf("listen for settings: %w", err)
	}
	listener, err := ipc.UAPIListen(link, socket)
	if err != nil {
		return fmt.Errorf("listen for settings: %w", err)
	}
	defer func() { _ = listener.Close() }()
	d := device.NewDevice(network, conn.NewDefaultBind(), &device.Logger{
		Verbosef: device.DiscardLogf, Errorf: rateLimited(log.New(os.Stderr, "", log.LstdFlags).Printf),
	})
	defer d.Close()
	failed := make(chan error, 1)
	go func() {
		for {
			c, err := listener.Accept()
			if err != nil {
				failed <- err
				return
			}
			go d.IpcHandle(c)
		}
	}()
	end := make(chan os.Signal, 1)
	signal.Notify(end, unix.SIGTERM, unix.SIGINT)
	select {
	case <-end:
	case <-d.Wait():
	case err := <-failed:
		return fmt.Errorf("accept connection for settings: %w", err)
	}
	return nil
}
