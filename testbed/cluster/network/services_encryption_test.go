package network

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"sync/atomic"

	"golang.org/x/sys/unix"

	"github.com/mootkube/moot/testbed"
	"github.com/mootkube/moot/testbed/harness"
)

const (
	podNetwork     = "10.42.0.0/16"
	encryptionPort = 7444
)

// secret checks whether packets between pods on different nodes are readable on the wire. This
// includes packets to another node's node port, and packets that a node forwards for external
// clients.
func (s *shop) secret(ctx context.Context) (string, error) {
	svc, err := s.service(ctx, "web")
	if err != nil {
		return "", err
	}
	pods := netip.MustParsePrefix(podNetwork)
	asker := s.addrs[s.Nodes[len(s.Nodes)-1]] // the client pod's node
	nodePort := s.nodePorts(svc.Spec.Ports[0].NodePort)[0]
	var readable, encrypted atomic.Int64
	var example atomic.Pointer[testbed.Packet]
	stop, err := s.Capture(func(p testbed.Packet) {
		switch {
		case pods.Contains(p.From), pods.Contains(p.To), p.From == asker && harness.HostPort(p.To.String(), int32(p.Port)) == nodePort:
			readable.Add(1)
			example.CompareAndSwap(nil, &p)
		case p.Protocol == unix.IPPROTO_UDP && p.Port == encryptionPort:
			encrypted.Add(1)
		}
	})
	if err != nil {
		return "", err
	}
	clusterIP := harness.HostPort(svc.Spec.ClusterIP, 80)
	for _, way := range []struct {
		from harness.Place
		to   string
	}{{s.pod, clusterIP}, {s.hosts[0], clusterIP}, {s.pod, nodePort}, {s.outside, nodePort}} {
		r, askErr := way.from.AskOne(ctx, harness.Question{Tries: s.tries}, way.to)
		if askErr == nil && r.Tries == 0 {
			askErr = errors.New("nothing was asked")
		}
		err = errors.Join(err, askErr)
	}
	if err := errors.Join(err, stop()); err != nil {
		return "", err
	}
	if readable.Load() > 0 || encrypted.Load() < int64(s.tries) {
		return "", fmt.Errorf("%d packets of pods can be read between nodes, such as %+v; %d are encrypted", readable.Load(), example.Load(), encrypted.Load())
	}
	return fmt.Sprintf("asked from a pod, a node and outside: of %d packets between nodes none could be read", encrypted.Load()), nil
}
