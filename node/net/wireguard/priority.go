package wireguard

import (
	"errors"
	"fmt"

	"golang.org/x/sys/unix"
)

// priorityBoost is subtracted from the daemon's niceness. It gives one thread of the WireGuard
// process about the weight of all threads of a working daemon. Both share a cgroup. At equal
// priority, a busy daemon on a busy machine delays the packets of pods by seconds.
const priorityBoost = 10

// prioritize raises the priority of the process that listens on a unix socket above the caller's.
func prioritize(socket string) error {
	fd, err := unix.Socket(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
	if err != nil {
		return fmt.Errorf("create socket: %w", err)
	}
	defer func() { _ = unix.Close(fd) }()
	if err := unix.Connect(fd, &unix.SockaddrUnix{Name: socket}); err != nil {
		return fmt.Errorf("connect to %s: %w", socket, err)
	}
	peer, err := unix.GetsockoptUcred(fd, unix.SOL_SOCKET, unix.SO_PEERCRED)
	if err != nil {
		return fmt.Errorf("identify the process: %w", err)
	}
	if peer.Pid == 0 { // Setpriority would change the daemon
		return errors.New("the process is in another PID namespace")
	}
	own, err := unix.Getpriority(unix.PRIO_PROCESS, 0) // 20 minus the niceness
	if err != nil {
		return fmt.Errorf("read niceness: %w", err)
	}
	// Niceness is per thread on Linux. The process leads its own process group, so PRIO_PGRP covers
	// all its threads. The kernel limits the value to -20.
	if err := unix.Setpriority(unix.PRIO_PGRP, int(peer.Pid), 20-own-priorityBoost); err != nil {
		return fmt.Errorf("set niceness: %w", err)
	}
	return nil
}
