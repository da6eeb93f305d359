package loadbalancer

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/types"
)

func pool(t testing.TB, text string) Pool {
	t.Helper()
	var p Pool
	if err := p.Set(text); err != nil {
		t.Fatalf("%s: %v", text, err)
	}
	return p
}

func TestPoolIsReadAsItIsWritten(t *testing.T) {
	for text, want := range map[string]string{
		"192.0.2.50-192.0.2.60":                    "192.0.2.50-192.0.2.60",
		"192.0.2.48/30, 2001:db8::50-2001:db8::60": "192.0.2.48-192.0.2.51,2001:db8::50-2001:db8::60",
		"192.0.2.51,192.0.2.50 , ":                 "192.0.2.50-192.0.2.51",
		"192.0.2.7":                                "192.0.2.7",
		"":                                         "",
		`"192.0.2.7-192.0.2.9","192.0.2.8-192.0.2.12"`: "192.0.2.7-192.0.2.12",
		"2001:db8::/126": "2001:db8::-2001:db8::3",
		"::ffff:192.0.2.7 - 192.0.2.8,192.0.2.9/32":       "192.0.2.7-192.0.2.9",
		"198.51.100.7,192.0.2.7-192.0.2.8,203.0.113.0/32": "192.0.2.7-192.0.2.8,198.51.100.7,203.0.113.0",
	} {
		p := pool(t, text)
		if p.String() != want || p.Empty() != (want == "") {
			t.Errorf("%q is %q, want %q", text, p.String(), want)
		}
		if again := pool(t, p.String()); again.String() != want {
			t.Errorf("%q is parsed as %q", want, again.String())
		}
	}
}

func TestWrongPoolsSayWhy(t *testing.T) {
	for text, want := range map[string]string{
		"192.0.2.60-192.0.2.50":     "ends before it begins",
		"192.0.2.50-2001:db8::1":    "one end is an IPv4 address",
		"192.0.2.50-60":             "write it like 192.0.2.50-192.0.2.60",
		"192.0.2.50/24":             "did you mean 192.0.2.0/24?",
		"192.0.2.0/33":              "not a network",
		"nodes":                     "not an address, a network or a range",
		"127.0.0.1":                 "127.0.0.1 cannot be an address of a Service",
		"fe80::1%eth0":              "cannot be",
		"0.0.0.0/0":                 "0.0.0.0 cannot be",
		"192.0.2.50,192.0.2.256":    "192.0.2.256: not an address",
		"192.0.2.50 192.0.2.51":     "not an address",
		"223.0.0.0-224.0.0.5":       "224.0.0.5 cannot be",
		"192.0.2.50-192.0.2.60-foo": "not a range",
	} {
		var p Pool
		if err := p.Set(text); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: %v, want %q", text, err, want)
		}
		if !p.Empty() {
			t.Errorf("%q: the pool is %s", text, p.String())
		}
	}
}

func FuzzPool(f *testing.F) {
	for _, text := range []string{"192.0.2.50-192.0.2.60", "2001:db8::/64,192.0.2.1", "::/0", "1.1.1.1/0"} {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		var p Pool
		if p.Set(text) != nil {
			return
		}
		var again Pool
		if err := again.Set(p.String()); err != nil || again.String() != p.String() {
			t.Errorf("%q becomes %q and then %q, %v", text, p.String(), again.String(), err)
		}
		for _, family := range []corev1.IPFamily{corev1.IPv4Protocol, corev1.IPv6Protocol} {
			a := p.pick("1", family, func(netip.Addr) bool { return false })
			if a.IsValid() && (!p.Contains(a) || familyOf(a) != family) {
				t.Errorf("%s has the wrong family or is not in pool %q", a, text)
			}
		}
	})
}

// Each address is picked once, except possible network and broadcast addresses.
func TestPickFindsEveryFreeAddress(t *testing.T) {
	p := pool(t, "192.0.2.254-192.0.3.2,198.51.100.7,2001:db8::/126")
	used := map[netip.Addr]bool{}
	for _, family := range []corev1.IPFamily{corev1.IPv4Protocol, corev1.IPv6Protocol} {
		for i := 0; ; i++ {
			a := p.pick(types.UID(fmt.Sprint(i)), family, func(a netip.Addr) bool { return used[a] })
			if !a.IsValid() {
				break
			}
			if used[a] || !p.Contains(a) {
				t.Fatalf("got %s", a)
			}
			used[a] = true
		}
	}
	for _, text := range []string{"192.0.2.254", "192.0.3.1", "192.0.3.2", "198.51.100.7", "2001:db8::1", "2001:db8::2", "2001:db8::3"} {
		if a := netip.MustParseAddr(text); !used[a] {
			t.Errorf("%s was not found", a)
		}
		delete(used, netip.MustParseAddr(text))
	}
	if len(used) > 0 {
		t.Errorf("also found %v", used)
	}
}

// Leaders on both sides of a partition pick addresses for different Services.
func TestPickRarelyChoosesTheSame(t *testing.T) {
	p, got := pool(t, "192.0.2.1-192.0.2.250"), map[netip.Addr]int{}
	for i := range 20 {
		got[p.pick(types.UID(fmt.Sprintf("0b5f2c1e-%04d", i)), corev1.IPv4Protocol, func(netip.Addr) bool { return false })]++
	}
	if len(got) < 15 {
		t.Errorf("20 Services got %d distinct addresses from a pool of 250", len(got))
	}
}
