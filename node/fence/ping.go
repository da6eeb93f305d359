package fence

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/mootkube/moot/gossip/ping"
	"github.com/mootkube/moot/node/atomicfile"
)

const (
	pingFile = "ping.json" // a [ping.Config]; the fence keeps running while it exists
	bootFile = "boot"      // random bytes; see [Boot]

	reloadEvery = 500 * time.Millisecond
)

// Boot returns an ID that changes when the machine reboots or dir is cleared. The kernel's ID alone
// would not change for a node that runs in a container.
func Boot(dir string) (ping.Boot, error) {
	kernel, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	if err != nil {
		return 0, fmt.Errorf("read boot ID: %w", err)
	}
	random, err := os.ReadFile(filepath.Join(dir, bootFile))
	if errors.Is(err, fs.ErrNotExist) {
		random = []byte(rand.Text())
		err = writeFile(dir, bootFile, random)
	}
	if err != nil {
		return 0, fmt.Errorf("read boot ID: %w", err)
	}
	sum := sha256.Sum256(append(kernel, random...))
	return ping.Boot(binary.BigEndian.Uint64(sum[:]) | 1), nil
}

func writeFile(dir, name string, data []byte) error {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	return atomicfile.Write(filepath.Join(dir, name), data, 0o600)
}

// AnswerPings tells the fence whose pings to answer. A running fence acts on it within
// [reloadEvery]. From now on the fence keeps running without pods, until [StopPings] or [Stop].
func AnswerPings(dir string, cfg ping.Config) error {
	data, err := json.Marshal(cfg)
	if err == nil {
		err = writeFile(dir, pingFile, data)
	}
	if err != nil {
		return fmt.Errorf("configure the fence's pings: %w", err)
	}
	return nil
}

// StopPings deletes the fence's keys. The fence then exits as soon as no pod is listed.
func StopPings(dir string) error {
	if err := os.RemoveAll(filepath.Join(dir, pingFile)); err != nil {
		return fmt.Errorf("stop the fence's pings: %w", err)
	}
	return nil
}

func answersPings(dir string) bool {
	_, err := os.Stat(filepath.Join(dir, pingFile))
	return err == nil
}

// pings answers pings in the fence process. The goroutines that answer touch no file.
type pings struct {
	mu        sync.Mutex
	responder *ping.Responder
	cfg       ping.Config
}

// servePings answers pings as the file in dir says, until ctx ends. Calls of handle do not overlap,
// but they run beside the fence's loop, and no ping is answered meanwhile.
func servePings(ctx context.Context, dir string, handle ping.Handler) {
	p := pings{responder: ping.NewResponder(Now(), handle)}
	var listeners [2]listener // for IPv4 and IPv6
	var loaded []byte
	tick := time.NewTicker(reloadEvery)
	defer tick.Stop()
	for cfg := (ping.Config{}); ; {
		// If the file is unreadable or damaged, the last configuration applies.
		if data, err := os.ReadFile(filepath.Join(dir, pingFile)); errors.Is(err, fs.ErrNotExist) {
			cfg, loaded = ping.Config{}, nil
		} else if next := (ping.Config{}); !bytes.Equal(data, loaded) && json.Unmarshal(data, &next) == nil {
			cfg, loaded = next, data
		}
		p.mu.Lock()
		p.cfg = cfg
		p.mu.Unlock()
		for i := range listeners {
			// The machine may lack an address family. Other members report a fence that does not answer.
			_ = listeners[i].listen(i == 1, cfg.Port, p.answer)
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			for i := range listeners {
				listeners[i].close()
			}
			return
		}
	}
}

func (p *pings) answer(request []byte, from netip.Addr) []byte {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.responder.Answer(p.cfg, request, from, Now())
}
