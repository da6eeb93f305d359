package ebpf

import (
	"hash/maphash"
	"net/netip"
	"reflect"
	"testing"
	"time"
)

// A field that the digest omits would never be updated in the kernel. This test needs no kernel.
func TestEveryServiceFieldReachesTheMaps(t *testing.T) {
	other := netip.MustParseAddrPort("10.42.0.9:80")
	edits := map[string]func(*Service){
		"Service.Name":     nil, // only for messages
		"Service.Backends": func(s *Service) { s.Backends = s.Backends[1:] },
		"Service.Draining": func(s *Service) { s.Draining = []Backend{{Addr: other}} },
		"Service.Affinity": func(s *Service) { s.Affinity = time.Minute },
		"Service.Drop":     func(s *Service) { s.Drop = true },
		"Service.Sources":  func(s *Service) { s.Sources = []netip.Prefix{netip.MustParsePrefix("10.9.0.0/16")} },
		"Service.NoMaglev": func(s *Service) { s.NoMaglev = true },
		"Service.Daemon":   func(s *Service) { s.Daemon = true },
		"Backend.Addr":     func(s *Service) { s.Backends[0].Addr = other },
		"Backend.Local":    func(s *Service) { s.Backends[0].Local = !s.Backends[0].Local },
	}
	b := &Balancer{seed: maphash.MakeSeed()}
	digest := func(edit func(*Service)) uint64 {
		s := Service{Backends: backendsOf(2)}
		edit(&s)
		c, err := b.plan(Frontend{netip.MustParseAddrPort("0.0.0.0:30080"), UDP, Outside}, s)
		if err != nil {
			t.Fatal(err)
		}
		return c.next.digest
	}
	unchanged := digest(func(*Service) {})
	for _, of := range []reflect.Type{reflect.TypeFor[Service](), reflect.TypeFor[Backend]()} {
		for field := range of.Fields() {
			name := of.Name() + "." + field.Name
			switch edit, listed := edits[name]; {
			case !listed:
				t.Errorf("%s: add an edit to this test", name)
			case edit != nil && digest(edit) == unchanged:
				t.Errorf("%s is not written: encode it in Balancer.plan (sync.go) and hash it in Balancer.digest (digest.go)", name)
			}
		}
	}
}

// TestUnchangedFrontendsAreNotWritten checks that a restart adopts shop() without a write. That
// covers adopt.go only for the fields that shop() sets.
func TestAdoptionIsTestedForEveryServiceField(t *testing.T) {
	for field := range reflect.TypeFor[Service]().Fields() {
		set := false
		for _, s := range shop() {
			set = set || !reflect.ValueOf(s).FieldByIndex(field.Index).IsZero()
		}
		if !set {
			t.Errorf("Service.%s: set it in shop (sync_test.go) and read it back in Balancer.adopt (adopt.go)", field.Name)
		}
	}
}
