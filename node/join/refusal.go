package join

import "fmt"

// Reason is why a machine was refused.
type Reason string

// The reasons of a [Refusal].
const (
	ReasonProtocol Reason = "protocol" // another handshake version, or a malformed request
	ReasonToken    Reason = "token"    // unknown, wrong or revoked
	ReasonExpired  Reason = "expired"  // the token has expired
	ReasonUsedUp   Reason = "used-up"  // the token has reached its limit of uses
	ReasonBusy     Reason = "busy"     // too many attempts
	ReasonClock    Reason = "clock"    // clocks too far apart
	ReasonName     Reason = "name"     // in use, or not a node name
	ReasonAddress  Reason = "address"  // in use, or not reachable by members
	ReasonCluster  Reason = "cluster"  // the machine belongs to another cluster
	ReasonVersion  Reason = "version"  // other major version
	ReasonInternal Reason = "internal" // the member failed; retry, or try another member
)

// Refusal is the answer to a machine that is not admitted. The machine gets it as an error. Its
// text is meant for users.
type Refusal struct {
	Reason Reason `json:"reason"`
	Text   string `json:"text"`
}

// Error says what is wrong and what to do.
func (r *Refusal) Error() string { return r.Text }

func refuse(reason Reason, format string, args ...any) *Refusal {
	return &Refusal{Reason: reason, Text: fmt.Sprintf(format, args...)}
}
