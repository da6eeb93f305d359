package cni

import (
	"io"
	"math"
	"net"
	"testing"
	"time"

	"github.com/containernetworking/plugins/pkg/ns"
)

// TestBandwidth sends a megabyte to a pod with limits and one from it.
func TestBandwidth(t *testing.T) {
	l := newLab(t)
	pod := l.node + "-pod"
	config := l.with("runtimeConfig", map[string]any{"bandwidth": map[string]uint64{ // as containerd writes it
		"IngressRate": 8e6, "IngressBurst": math.MaxUint32, "EgressRate": 16e6, "EgressBurst": math.MaxUint32,
	}})
	ip := l.add(pod, config)[0]
	const size = 1e6
	for _, test := range []struct {
		from, to, addr string
		least          time.Duration
	}{
		{l.outside, pod, ip, 800 * time.Millisecond},
		{pod, l.outside, outsideAddr, 400 * time.Millisecond},
	} {
		if test.from == l.outside {
			l.sh("ip -n %s route add %s via %s", l.outside, ip, nodeAddr)
		}
		took := l.transfer(test.from, test.to, test.addr, size)
		t.Logf("%s to %s: %.1f Mbit/s", test.from, test.to, size*8/1e6/took.Seconds())
		if took < test.least || took > 10*test.least {
			t.Errorf("a megabyte from %s to %s took %v, want slightly more than %v", test.from, test.to, took, test.least)
		}
	}
	if _, err := l.call("DEL", pod, config); err != nil {
		t.Error(err)
	}
	l.wantClean()
}

// transfer sends bytes from one namespace to another, and returns how long that took.
func (l *lab) transfer(from, to, addr string, size int) time.Duration {
	l.t.Helper()
	var listener net.Listener
	err := ns.WithNetNSPath("/run/netns/"+to, func(ns.NetNS) (err error) {
		listener, err = net.Listen("tcp", net.JoinHostPort(addr, "0"))
		return err
	})
	if err != nil {
		l.t.Fatal(err)
	}
	defer func() { _ = listener.Close() }()
	var conn net.Conn
	err = ns.WithNetNSPath("/run/netns/"+from, func(ns.NetNS) (err error) {
		conn, err = net.DialTimeout("tcp", listener.Addr().String(), 5*time.Second)
		return err
	})
	if err != nil {
		l.t.Fatal(err)
	}
	begin := time.Now()
	go func() {
		_, _ = conn.Write(make([]byte, size))
		_ = conn.Close()
	}()
	received, err := listener.Accept()
	if err != nil {
		l.t.Fatal(err)
	}
	defer func() { _ = received.Close() }()
	if n, err := io.Copy(io.Discard, received); err != nil || n != int64(size) {
		l.t.Fatalf("received %d of %d bytes: %v", n, size, err)
	}
	return time.Since(begin)
}
