package net

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"
)

// firewallPause is the minimum time between two reactions to firewall changes. A program that
// changes the firewall constantly must not keep the agent busy.
const firewallPause = time.Second

// watchFirewall calls poke when the host's nftables rules change, including those of iptables-nft.
// A reload of the host's firewall removes Moot's rules, and a new firewall may drop pod traffic.
func (a *Agent) watchFirewall(ctx context.Context, poke func()) error {
	changes, err := subscribeFirewall()
	if err != nil {
		a.cfg.Log.Warn("cannot watch the host's firewall, checking periodically instead", "err", err)
		<-ctx.Done()
		return nil
	}
	stop := context.AfterFunc(ctx, changes.Close)
	defer stop()
	pause := time.NewTimer(0)
	defer pause.Stop()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-pause.C:
		}
		_, _, err := changes.Receive()
		if ctx.Err() != nil {
			return nil
		}
		// A buffer overflow also means that something changed.
		if err != nil && !errors.Is(err, unix.ENOBUFS) && !errors.Is(err, unix.EINTR) {
			a.cfg.Log.Warn("lost the watch on the host's firewall, checking periodically instead", "err", err)
			<-ctx.Done()
			return nil
		}
		poke()
		pause.Reset(firewallPause)
	}
}

// subscribeFirewall receives one short message for each transaction. The kernel
// sends every rule and set element of it too; they are dropped unread.
func subscribeFirewall() (*nl.NetlinkSocket, error) {
	socket, err := nl.Subscribe(unix.NETLINK_NETFILTER, unix.NFNLGRP_NFTABLES)
	if err != nil {
		return nil, fmt.Errorf("subscribe to nftables: %w", err)
	}
	const (
		kind    = 4                                                  // offset of the message type, which is in host byte order
		swapped = unix.NFT_MSG_NEWGEN<<8 | unix.NFNL_SUBSYS_NFTABLES // as a filter reads it there
		plain   = unix.NFNL_SUBSYS_NFTABLES<<8 | unix.NFT_MSG_NEWGEN // on a big-endian machine
	)
	filter := []unix.SockFilter{
		{Code: unix.BPF_LD | unix.BPF_H | unix.BPF_ABS, K: kind},
		{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, K: swapped, Jt: 1},
		{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, K: plain, Jf: 1},
		{Code: unix.BPF_RET | unix.BPF_K, K: 1 << 16},
		{Code: unix.BPF_RET | unix.BPF_K},
	}
	err = unix.SetsockoptSockFprog(socket.GetFd(), unix.SOL_SOCKET, unix.SO_ATTACH_FILTER,
		&unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]})
	if err != nil {
		socket.Close()
		return nil, fmt.Errorf("filter messages of nftables: %w", os.NewSyscallError("setsockopt", err))
	}
	return socket, nil
}
