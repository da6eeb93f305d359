package join

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
)

// Networks is one network, or one per address family. The first has the preferred family. Values
// can be compared with ==.
type Networks struct{ First, Second netip.Prefix }

// ParseNetworks reads what [Networks.String] writes: "10.42.0.0/16" or
// "10.42.0.0/16,fd42::/48".
func ParseNetworks(text string) (Networks, error) {
	var n Networks
	first, second, two := strings.Cut(text, ",")
	var err error
	if n.First, err = netip.ParsePrefix(strings.TrimSpace(first)); err != nil {
		return Networks{}, fmt.Errorf("parse network %q: %w", first, err)
	}
	if !two {
		return n, nil
	}
	if n.Second, err = netip.ParsePrefix(strings.TrimSpace(second)); err != nil {
		return Networks{}, fmt.Errorf("parse network %q: %w", second, err)
	}
	if n.First.Addr().Is4() == n.Second.Addr().Is4() {
		return Networks{}, errors.New("two networks must be one of IPv4 and one of IPv6")
	}
	return n, nil
}

// IsValid reports whether there is at least one network.
func (n Networks) IsValid() bool { return n.First.IsValid() }

// All returns the networks in order.
func (n Networks) All() []netip.Prefix {
	var all []netip.Prefix
	for _, p := range []netip.Prefix{n.First, n.Second} {
		if p.IsValid() {
			all = append(all, p)
		}
	}
	return all
}

// Contains reports whether an address is in one of the networks.
func (n Networks) Contains(a netip.Addr) bool { return n.First.Contains(a) || n.Second.Contains(a) }

// Overlaps reports whether n and o have an address in common.
func (n Networks) Overlaps(o Networks) bool {
	for _, a := range n.All() {
		if slices.ContainsFunc(o.All(), a.Overlaps) {
			return true
		}
	}
	return false
}

// String joins the networks with a comma.
func (n Networks) String() string {
	switch {
	case !n.First.IsValid():
		return ""
	case !n.Second.IsValid():
		return n.First.String()
	default:
		return n.First.String() + "," + n.Second.String()
	}
}

// MarshalText is like String. A single network has the same form as a [netip.Prefix].
func (n Networks) MarshalText() ([]byte, error) { return []byte(n.String()), nil }

// UnmarshalText is like ParseNetworks. Empty text means no network.
func (n *Networks) UnmarshalText(text []byte) error {
	if len(text) == 0 {
		*n = Networks{}
		return nil
	}
	var err error
	*n, err = ParseNetworks(string(text))
	return err
}
