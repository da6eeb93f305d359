package wireguard

import (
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
		key := Key{2}
		d := Device{synced: map[Key]Peer{key: {Silent: c.wasSilent}}}
		have := []wgtypes.Peer{{PublicKey: key, LastHandshakeTime: now.Add(-c.handshake)}}
		kept, removals := d.withoutExpired(c.own, have, []Peer{{Key: key, Silent: c.isSilent}}, now)
		if len(kept)+len(removals) != 1 || (len(removals) == 1) != c.again {
			t.Errorf("%s: keeps %d, removes %d", name, len(kept), len(removals))
		}
	}
}
