package main

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"time"

	"github.com/mdlayher/arp"
)

// ownersWithin is how long to wait for ARP replies.
const ownersWithin = time.Second

// owners sends an ARP request for an IPv4 address on eth0, and prints the MAC address of each
// machine that replies, one per line.
func owners(args []string) error {
	if len(args) != 1 {
		return errors.New("owners: one address is wanted")
	}
	addr, err := netip.ParseAddr(args[0])
	if err != nil {
		return err
	}
	link, err := net.InterfaceByName("eth0")
	if err != nil {
		return err
	}
	client, err := arp.Dial(link)
	if err != nil {
		return err
	}
	defer func() { _ = client.Close() }()
	if err := errors.Join(client.SetReadDeadline(time.Now().Add(ownersWithin)), client.Request(addr)); err != nil {
		return err
	}
	var found []string
	for {
		p, _, err := client.Read()
		if errors.Is(err, os.ErrDeadlineExceeded) {
			return nil
		}
		if err != nil {
			return err
		}
		if at := p.SenderHardwareAddr.String(); p.Operation == arp.OperationReply && p.SenderIP == addr && !slices.Contains(found, at) {
			found = append(found, at)
			fmt.Println(at)
		}
	}
}
