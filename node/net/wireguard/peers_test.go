package wireguard

import (
	"net"
	"net/netip"
	"testing"
	"time"

	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"
)

func TestReturnedPeerIsAddedAgainOnlyWithoutASession(t *testing.T) {
	now, lower, higher := time.Now(), Key{1}, Key{3}
	for name, c := range map[string]struct {
		own                 Key
		wasSilent, isSilent bool
		handshake           time.Duration // ago
		again               bool
	}{
		"back after the session":   {own: lower, wasSilent: true, handshake: silence, again: true},
		"back within the session":  {own: lower, wasSilent: true, handshake: silence - time.Second},
		"the other side starts":    {own: higher, wasSilent: true, handshake: silence},
		"still silent":             {own: lower, wasSilent: true, isSilent: true, handshake: silence},
		"only its port is blocked": {own: lower, handshake: silence},
	} {
		want := Peer{Key: Key{2}, Endpoint: netip.MustParseAddrPort("192.0.2.2:7444"), Silent: c.isSilent}
		have := wgtypes.Peer{
			PublicKey: want.Key, Endpoint: net.UDPAddrFromAddrPort(want.Endpoint),
			PersistentKeepaliveInterval: keepalive, LastHandshakeTime: now.Add(-c.handshake),
		}
		d := Device{synced: map[Key]Peer{want.Key: {Endpoint: want.Endpoint, Silent: c.wasSilent}}}
		got := d.changes(c.own, []wgtypes.Peer{have}, []Peer{want}, now)
		if again := len(got) == 2 && got[0].Remove && got[1].Endpoint != nil; again != c.again || !again && len(got) > 0 {
			t.Errorf("%s: %+v", name, got)
		}
	}
}
