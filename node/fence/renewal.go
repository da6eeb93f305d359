package fence

import (
	"encoding/binary"
	"encoding/json"
	"hash/crc32"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/mootkube/moot/gossip/ping"
)

// renewedFile has the last lease that came directly from the leader. Only the fence writes it.
const renewedFile = "renewed.json"

type renewed struct {
	Boot     string        `json:"boot"`
	Deadline time.Duration `json:"deadlineNs"`
}

// Renewal is the payload of the leader's ping to the fence of a stalled daemon.
type Renewal struct {
	Start time.Duration `json:"startNs"` // of the lease, by [Now]; zero only asks what the fence holds
	// StopsWithin is how long the leader waits from Start. The fence refuses if it needs longer.
	StopsWithin time.Duration `json:"stopsWithinNs"`
}

// Payload encodes the renewal.
func (r Renewal) Payload() []byte {
	data, _ := json.Marshal(r) // two numbers cannot fail
	return data
}

// ParseHolds decodes the reply to a [Renewal]: the CRC-32 of each identity that the node holds. It
// is empty if the fence wants no lease.
func ParseHolds(payload []byte) (digests []uint32) {
	if len(payload)%crc32.Size != 0 {
		return nil
	}
	for digest := range slices.Chunk(payload, crc32.Size) {
		digests = append(digests, binary.BigEndian.Uint32(digest))
	}
	return digests
}

// renew takes the lease in a [Renewal], and returns the payload of the reply.
func renew(dir string, payload []byte, now time.Duration) (holds []byte) {
	var r Renewal
	s, err := read(dir)
	if err != nil || json.Unmarshal(payload, &r) != nil || r.Start > now {
		return nil
	}
	wanted := s.Armed && !s.Revokes(now) && slices.ContainsFunc(s.Pods, func(p Pod) bool { return !p.Revoked })
	if !wanted || s.Lease == 0 || s.Reset.StopsWithin(s.Lease) > r.StopsWithin {
		return nil
	}
	var identities []string
	for _, pod := range s.Pods {
		identities = append(identities, pod.Identities()...)
	}
	slices.Sort(identities)
	for _, identity := range slices.Compact(identities) {
		holds = binary.BigEndian.AppendUint32(holds, crc32.ChecksumIEEE([]byte(identity)))
	}
	if len(holds) > ping.MaxPayload {
		return nil
	}
	if deadline := r.Start + s.Lease; r.Start > 0 && deadline > s.Renewed {
		data, _ := json.Marshal(renewed{Boot: s.Boot, Deadline: deadline}) // these types cannot fail
		if writeFile(dir, renewedFile, data) != nil {
			return nil
		}
	}
	return holds
}

// LoadRenewed sets [State.Renewed]. A missing or damaged file counts as no lease.
func (s *State) LoadRenewed(dir string) {
	var r renewed
	if data, err := os.ReadFile(filepath.Join(dir, renewedFile)); err == nil && json.Unmarshal(data, &r) == nil && r.Boot == s.Boot {
		s.Renewed = r.Deadline
	}
}
