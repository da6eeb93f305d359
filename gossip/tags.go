package gossip

import (
	"fmt"
	"net/netip"
	"strconv"
	"strings"
	"time"

	"github.com/mootkube/moot/gossip/crdt"
	"github.com/mootkube/moot/gossip/ping"
)

// The keys of the serf tags. All tags together are limited to 512 bytes.
const (
	tagNumber    = "n"
	tagOrigin    = "o"
	tagStartTime = "b"
	tagAPI       = "a"
	tagVersion   = "v"
	tagRestart   = "r" // Unix milliseconds at which an announced restart is over
	tagLeaving   = "l"
	tagNoPods    = "p" // the kubelet is down
	tagHistory   = "t" // the member supports the shared history
	tagMachine   = "m" // the first characters of the machine ID
	tagBoot      = "f" // the ID with which its fence answers pings

	tagMachineBytes = 16
)

// metadata is the content of a member's serf tags.
type metadata struct {
	number    crdt.NodeNumber
	origin    crdt.Origin
	startTime crdt.Timestamp
	api       netip.AddrPort
	version   string
	restart   time.Time
	leaving   bool
	noPods    bool
	history   bool
	machine   string
	boot      ping.Boot
}

func (c metadata) tags() map[string]string {
	t := map[string]string{
		tagNumber:    strconv.FormatUint(uint64(c.number), 36),
		tagOrigin:    strconv.FormatUint(uint64(c.origin), 36),
		tagStartTime: strconv.FormatUint(uint64(c.startTime), 36),
		tagVersion:   c.version,
	}
	if c.api.IsValid() {
		t[tagAPI] = c.api.String()
	}
	if !c.restart.IsZero() {
		t[tagRestart] = strconv.FormatInt(c.restart.UnixMilli(), 36)
	}
	if c.leaving {
		t[tagLeaving] = "1"
	}
	if c.noPods {
		t[tagNoPods] = "1"
	}
	if c.history {
		t[tagHistory] = "1"
	}
	if c.machine != "" {
		t[tagMachine] = c.machine
	}
	if c.boot != 0 {
		t[tagBoot] = strconv.FormatUint(uint64(c.boot), 36)
	}
	return t
}

// parseMetadata parses a member's tags. Missing or malformed values stay zero.
func parseMetadata(tags map[string]string) metadata {
	number := func(key string, bits int) uint64 {
		u, err := strconv.ParseUint(tags[key], 36, bits)
		if err != nil {
			return 0
		}
		return u
	}
	c := metadata{
		number:    crdt.NodeNumber(number(tagNumber, 16)),
		origin:    crdt.Origin(number(tagOrigin, 64)),
		startTime: crdt.Timestamp(number(tagStartTime, 64)),
		version:   tags[tagVersion],
		leaving:   tags[tagLeaving] != "",
		noPods:    tags[tagNoPods] != "",
		history:   tags[tagHistory] != "",
		machine:   tags[tagMachine],
		boot:      ping.Boot(number(tagBoot, 64)),
	}
	if api, err := netip.ParseAddrPort(tags[tagAPI]); err == nil {
		c.api = api
	}
	if ms, err := strconv.ParseInt(tags[tagRestart], 36, 64); err == nil {
		c.restart = time.UnixMilli(ms)
	}
	return c
}

// compatible returns an error if the two versions cannot be in one cluster. The major versions must
// be equal.
func compatible(ours, theirs string) error {
	if o, t := major(ours), major(theirs); o != t {
		return fmt.Errorf("version %q is not compatible with %q", theirs, ours)
	}
	return nil
}

func major(version string) string {
	m, _, _ := strings.Cut(strings.TrimPrefix(version, "v"), ".")
	return m
}
