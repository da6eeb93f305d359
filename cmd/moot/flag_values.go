package main

import (
	"errors"
	"fmt"
	"net/netip"
	"strings"

	"github.com/mootkube/moot/node/join"
)

// Type names of the flag values. The help shows them, and setValues selects by them.
const (
	addressType = "address"
	networkType = "network"
	namesType   = "strings"
	poolType    = "addresses"
)

// addrsValue is a flag for one IP address, or one per IP family.
type addrsValue struct{ first, second *netip.Addr }

func (v *addrsValue) Type() string { return addressType }

func (v *addrsValue) String() string {
	switch {
	case v.first == nil || !v.first.IsValid():
		return ""
	case !v.second.IsValid():
		return v.first.String()
	default:
		return v.first.String() + "," + v.second.String()
	}
}

func (v *addrsValue) Set(s string) error {
	one, other, two := strings.Cut(s, ",")
	first, err := netip.ParseAddr(strings.TrimSpace(one))
	if err != nil {
		return errors.New("not an IP address; write it like 192.0.2.10")
	}
	var second netip.Addr
	if two {
		if second, err = netip.ParseAddr(strings.TrimSpace(other)); err != nil {
			return errors.New("not two IP addresses; write them like 192.0.2.10,2001:db8::10")
		}
	}
	*v.first, *v.second = first.Unmap(), second.Unmap()
	return nil
}

// networksValue is a flag for one IP network, or one per IP family.
type networksValue struct{ networks *join.Networks }

func (v *networksValue) Type() string { return networkType }

func (v *networksValue) String() string {
	if v.networks == nil {
		return ""
	}
	return v.networks.String()
}

func (v *networksValue) Set(s string) error {
	networks, err := join.ParseNetworks(s)
	if err != nil {
		return fmt.Errorf("%w; write it like 10.42.0.0/16 or 10.42.0.0/16,fd42::/48", err)
	}
	*v.networks = networks
	return nil
}

// namesValue is a flag for a list of names. It can be repeated or comma-separated.
type namesValue struct{ names *[]string }

func (v *namesValue) Type() string { return namesType }

func (v *namesValue) String() string {
	if v.names == nil {
		return ""
	}
	return strings.Join(*v.names, ",")
}

func (v *namesValue) Set(s string) error {
	for name := range strings.SplitSeq(s, ",") {
		if name = strings.Trim(name, ` "`); name != "" {
			*v.names = append(*v.names, name)
		}
	}
	return nil
}
