package gossip

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"time"

	"github.com/mootkube/moot/gossip/crdt"
)

// MembersPrefix is the store prefix of the member records. The rest of a key is the member's
// name. Package node/join writes the records. The agent reads them to find members that serf
// does not know, and deletes those of members that leave or are removed.
const MembersPrefix = "/moot/members/"

// MemberRecord describes a machine that has joined the cluster, alive or not. It is stored as
// JSON under [MembersPrefix] until the member leaves or is removed.
type MemberRecord struct {
	Name    string          `json:"name"`
	Number  crdt.NodeNumber `json:"number"`
	Machine string          `json:"machine"`       // machine ID: the hash of the data directory's secret
	Address netip.AddrPort  `json:"address"`       // of the gossip port, as of the last start
	API     int             `json:"api,omitempty"` // port of the API server
	Version string          `json:"version"`
	Joined  time.Time       `json:"joined"`
	By      string          `json:"by,omitempty"` // the member that admitted it

	Kubernetes   int  `json:"kubernetes,omitempty"`   // its minor version; 0 means join.FirstKubernetes
	FullRotation bool `json:"fullRotation,omitempty"` // its version can rotate the Kubernetes keys
	RunOnce      bool `json:"runOnce,omitempty"`      // its version takes part in the primary component

	Capability Capability `json:"capability,omitempty"`

	Encryption *Encryption `json:"encryption,omitempty"` // nil: packets to its pods are not encrypted
}

// Capability numbers the protocol rules that a member's version knows. Each includes the earlier
// ones. A rule applies only when all members have it.
type Capability int

// The capabilities, and what each added.
const (
	// CapabilityPins added pinned pods and stalled members to the primary component's record.
	CapabilityPins Capability = 1

	CurrentCapability = CapabilityPins
)

// Lacking returns the names of the members that lack a capability.
func Lacking(members []MemberRecord, c Capability) (names []string) {
	for _, m := range members {
		if m.Capability < c {
			names = append(names, m.Name)
		}
	}
	return names
}

// Encryption describes a member's WireGuard endpoint, which receives the packets for its pods.
type Encryption struct {
	Key  string `json:"key"`  // public key, in WireGuard's format
	Port int    `json:"port"` // UDP

	NodeTraffic bool `json:"nodeTraffic,omitempty"` // packets for the node's addresses are encrypted too
}

// sameForMembership reports whether two records agree in the fields that [view.members] uses.
// == would compare the Encryption pointers, which differ after every read.
func sameForMembership(a, b MemberRecord) bool {
	return a.Number == b.Number && a.Address == b.Address && a.Version == b.Version
}

// readMemberRecords returns the member records by name. It omits records that it cannot decode
// and reports them in the error.
func readMemberRecords(ctx context.Context, r Replica) (map[string]MemberRecord, error) {
	values, err := r.List(ctx, MembersPrefix)
	if err != nil {
		return nil, fmt.Errorf("read member records: %w", err)
	}
	out := make(map[string]MemberRecord, len(values))
	var bad []error
	for name, value := range values {
		var reg MemberRecord
		if err := json.Unmarshal(value, &reg); err != nil {
			bad = append(bad, fmt.Errorf("read member %s: %w", name, err))
			continue
		}
		out[name] = reg
	}
	return out, errors.Join(bad...)
}
