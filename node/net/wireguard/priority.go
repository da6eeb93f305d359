package wireguard

import (
	"errors"
	"fmt"

	"golang.org/x/sys/unix"
)

// niceness gives one thread of the WireGuard process about the weight of all threads of a working
// daemon. Both share a cgroup. At the normal priority, a busy daemon on a busy machine delays the
// packets of pods by seconds.
const niceness = -10

// prioritize sets the niceness of the process that listens on a unix socket.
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
	// Linux keeps the niceness by thread. The process leads a group, which includes all its threads.
	if err := unix.Setpriority(unix.PRIO_PGRP, int(peer.Pid), niceness); err != nil {
		return fmt.Errorf("set niceness: %w", err)
	}
	return nil
}
