package dns

import (
	"errors"
	"fmt"
	stdnet "net"
	"net/netip"
	"slices"
	"time"

	mdns "github.com/miekg/dns"
)

const (
	relayTimeout    = 5 * time.Second // timeout for an answer
	relayMaxQueries = 1000            // concurrent queries; more are dropped, as in the forward plugin
)

// relays forward to nameservers whose addresses have a zone, such as fe80::1%eth0, which home
// routers announce. The forward plugin would read the zone as a TLS server name, so each such
// nameserver gets a relay on the loopback interface. The map is not safe for concurrent use.
type relays map[netip.Addr]*relay

// address returns where the forward plugin reaches a nameserver.
func (r relays) address(server netip.Addr) (string, error) {
	if server.Zone() == "" {
		return server.String(), nil
	}
	if r[server] == nil {
		started, err := startRelay(netip.AddrPortFrom(server, 53))
		if err != nil {
			return "", fmt.Errorf("start relay to nameserver %s: %w", server, err)
		}
		r[server] = started
	}
	return r[server].at.String(), nil
}

// keep stops the relays of all nameservers except the given ones.
func (r relays) keep(servers []netip.Addr) error {
	var errs []error
	for server, one := range r {
		if !slices.Contains(servers, server) {
			errs = append(errs, one.stop())
			delete(r, server)
		}
	}
	return errors.Join(errs...)
}

// relay forwards queries to a nameserver, with the protocol that they arrived on.
type relay struct {
	to      string
	at      netip.AddrPort
	slots   chan struct{}
	servers []*mdns.Server
	ended   chan error // receives one result per server
}

func startRelay(to netip.AddrPort) (*relay, error) {
	streams, err := stdnet.ListenTCP("tcp4", &stdnet.TCPAddr{IP: stdnet.IPv4(127, 0, 0, 1)})
	if err != nil {
		return nil, err
	}
	at := streams.Addr().(*stdnet.TCPAddr).AddrPort()
	packets, err := stdnet.ListenUDP("udp4", stdnet.UDPAddrFromAddrPort(at))
	if err != nil {
		return nil, errors.Join(err, streams.Close())
	}
	r := &relay{to: to.String(), at: at, slots: make(chan struct{}, relayMaxQueries), ended: make(chan error, 2)}
	for _, s := range []*mdns.Server{{PacketConn: packets}, {Listener: streams}} {
		started := make(chan struct{})
		s.Handler, s.NotifyStartedFunc = r, func() { close(started) }
		go func() { r.ended <- s.ActivateAndServe() }()
		select {
		case <-started: // a server can be stopped only after it has started
			r.servers = append(r.servers, s)
		case err := <-r.ended:
			return nil, errors.Join(err, r.stop(), packets.Close(), streams.Close())
		}
	}
	return r, nil
}

func (r *relay) stop() error {
	var errs []error
	for _, s := range r.servers {
		errs = append(errs, s.Shutdown())
	}
	for range r.servers {
		errs = append(errs, <-r.ended)
	}
	return errors.Join(errs...)
}

// ServeDNS is part of dns.Handler. If the nameserver does not answer, neither does the relay, and
// the forward plugin tries the next one.
func (r *relay) ServeDNS(w mdns.ResponseWriter, question *mdns.Msg) {
	select {
	case r.slots <- struct{}{}:
		defer func() { <-r.slots }()
	default:
		return
	}
	client := mdns.Client{Net: w.LocalAddr().Network(), Timeout: relayTimeout, UDPSize: mdns.MaxMsgSize}
	answer, _, err := client.Exchange(question, r.to)
	if err != nil {
		return
	}
	answer.Compress = true // otherwise it may not fit
	_ = w.WriteMsg(answer) // the client may be gone
}
