package node

import (
	"crypto/x509"
	"encoding/pem"
	"errors"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/mootkube/moot/gossip"
	"github.com/mootkube/moot/node/datadir"
	"github.com/mootkube/moot/node/failover"
	"github.com/mootkube/moot/node/join"
	"github.com/mootkube/moot/testbed/loopback"
)

func TestOtherServers(t *testing.T) {
	at := netip.MustParseAddrPort
	member := func(name, address string, api int) gossip.MemberRecord {
		return gossip.MemberRecord{Name: name, Address: at(address), API: api}
	}
	members := []gossip.MemberRecord{
		member("n1", "192.0.2.1:7443", 6443), member("n2", "192.0.2.2:7443", 6443), member("n3", "[2001:db8::3]:7443", 7000),
		member("n4", "192.0.2.4:7443", 6443), member("n5", "192.0.2.5:7443", 0),
	}
	for _, tt := range []struct {
		name string
		live []join.Live
		want []string
	}{
		{"all live", []join.Live{{Name: "n1"}, {Name: "n2"}, {Name: "n3"}, {Name: "n4"}, {Name: "n5"}}, []string{"192.0.2.2:6443", "[2001:db8::3]:7000", "192.0.2.4:6443"}},
		{"the dead come last", []join.Live{{Name: "n1"}, {Name: "n4"}}, []string{"192.0.2.4:6443", "192.0.2.2:6443", "[2001:db8::3]:7000"}},
	} {
		var got []string
		for _, server := range otherServers(members, "n1", tt.live) {
			got = append(got, server.String())
		}
		if !slices.Equal(got, tt.want) {
			t.Errorf("%s: %q, want %q", tt.name, got, tt.want)
		}
	}
}

// certificateNames returns the DNS names in a node's API certificate.
func (a *alone) certificateNames(t *testing.T) []string {
	t.Helper()
	data, err := os.ReadFile(filepath.Join(a.cfg.PKIDir(), "apiserver.crt"))
	if err != nil {
		t.Fatal(err)
	}
	block, _ := pem.Decode(data)
	cert, err := x509.ParseCertificate(block.Bytes)
	if err != nil {
		t.Fatal(err)
	}
	return cert.DNSNames
}

func TestMembersShareNamesOfTheAPI(t *testing.T) {
	a := newAlone(t)
	a.cfg.TLSSANs = []string{"own.example.org", "192.0.2.77"}
	share := func(self join.Self, names ...string) {
		t.Helper()
		if err := a.replica.registry.ShareNames(t.Context(), self, names); err != nil {
			t.Fatal(err)
		}
	}
	other := join.Self{Name: "n2", Machine: "two"}
	share(other, "api.example.org")
	if err := a.enterReplica(t.Context(), a.replica, a.member); err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{"api.example.org", "own.example.org"} {
		if names := a.certificateNames(t); !slices.Contains(names, name) {
			t.Errorf("the certificate lacks %s: %q", name, names)
		}
	}
	if names, err := a.replica.registry.Names(t.Context()); err != nil || !slices.Equal(names, []string{"api.example.org", "own.example.org"}) {
		t.Errorf("shared names %q, %v", names, err)
	}
	saved, err := datadir.LoadMembership(a.cfg.DataDir)
	if err != nil {
		t.Fatal(err)
	}
	if keys, err := a.issueKeys(saved); err != nil || len(keys.Issued) > 0 {
		t.Errorf("the next start issues %v, %v; want no certificates", keys.Issued, err)
	}
	share(other)
	if err := a.updateFailover(t.Context(), a.replica, a.member); err != nil {
		t.Fatal(err)
	}
	if names := a.certificateNames(t); slices.Contains(names, "api.example.org") || !slices.Contains(names, "own.example.org") {
		t.Errorf("n2 started without its name, the certificate has %q", names)
	}
}

func TestServersAreKeptBesideTheKubeconfig(t *testing.T) {
	a := newAlone(t)
	if err := a.enterReplica(t.Context(), a.replica, a.member); err != nil {
		t.Fatal(err)
	}
	own := netip.MustParseAddrPort("127.0.0.1:6443")
	if got := failover.Read(a.cfg.KubeconfigPath()); !slices.Equal(got, []netip.AddrPort{own}) {
		t.Errorf("servers of a single node: %v", got)
	}
	a.enroll(t, gossip.MemberRecord{Name: "n2", Number: 7, Machine: "x", Address: loopback.Addr(t), API: 7000}) // used to reach n2
	if err := a.updateFailover(t.Context(), a.replica, a.member); err != nil {
		t.Fatal(err)
	}
	if got := failover.Read(a.cfg.KubeconfigPath()); !slices.Equal(got, []netip.AddrPort{own, netip.MustParseAddrPort("127.0.0.1:7000")}) {
		t.Errorf("with another member: %v", got)
	}
	a.forgetAPIServers(errors.New("disk full"))
	if got := failover.Read(a.cfg.KubeconfigPath()); len(got) != 2 {
		t.Errorf("after a failure: %v", got)
	}
	a.forgetAPIServers(ErrLeft)
	if got := failover.Read(a.cfg.KubeconfigPath()); got != nil {
		t.Errorf("after leaving: %v", got)
	}
}
