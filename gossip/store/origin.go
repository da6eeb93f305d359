package store

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"os"
	"strconv"
	"strings"
	"syscall"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"google.golang.org/protobuf/encoding/protowire"

	"github.com/mootkube/moot/gossip/crdt"
	"github.com/mootkube/moot/gossip/store/disk"
)

// The file ORIGIN holds the directory's origin and a fingerprint of where it was created. A copy of
// the directory, or one restored from a backup, has a different fingerprint and gets a new origin.
// Otherwise two replicas would issue the same dots and mistake each other's changes for their own.
//
// The fingerprint stays the same if the whole disk is restored, as with a snapshot of a virtual
// machine, or if the files are overwritten in place. New changes would then reuse the dots of lost
// changes that peers may have. So if the run IDs in the log and in Config.RunFile differ, as they
// do after every reboot, the first local change also gets a new origin, unless the peers were asked
// first ([Store.KeepOrigin]). An origin that starts while the store runs is saved in the log, in the
// same batch as its first change.

func originPath(fs vfs.FS, dir string) string { return fs.PathJoin(dir, "ORIGIN") }

// openOrigin reads the origin from the file. It creates a new one on the first start and when the
// directory is a copy.
func openOrigin(cfg Config) (origin crdt.Origin, newOrigin bool, err error) {
	path := originPath(cfg.FS, cfg.Dir)
	f, err := cfg.FS.Open(path)
	if errors.Is(err, os.ErrNotExist) {
		origin, err = newOriginFile(cfg)
		return origin, true, err
	}
	if err != nil {
		return 0, false, fmt.Errorf("open origin: %w", err)
	}
	b, err := io.ReadAll(io.LimitReader(f, 256))
	if err = errors.Join(err, f.Close()); err != nil {
		return 0, false, fmt.Errorf("read origin %s: %w", path, err)
	}
	fields := strings.Fields(string(b))
	var n uint64
	if len(fields) == 1 || len(fields) == 2 {
		n, err = strconv.ParseUint(fields[0], 16, 64)
	}
	if err != nil || n == 0 || isVolatile(crdt.Origin(n)) {
		return 0, false, fmt.Errorf("read origin %s: %w: it holds no origin: restore it from a backup, or remove the file to get a new origin",
			path, ErrDamaged)
	}
	here := fingerprint(cfg, path)
	if len(fields) == 2 && here != "" && fields[1] != here {
		cfg.Log.Warn("directory was copied or moved; continuing with a new origin", "dir", cfg.Dir, "old", crdt.Origin(n))
		origin, err = newOriginFile(cfg)
		return origin, true, err
	}
	return crdt.Origin(n), false, nil
}

// newOriginFile creates a new origin and writes it to the file.
func newOriginFile(cfg Config) (crdt.Origin, error) {
	origin, path := randomOrigin(), originPath(cfg.FS, cfg.Dir)
	err := disk.WriteFile(cfg.FS, cfg.Dir, path, func(tmp string) string {
		return origin.String() + " " + fingerprint(cfg, tmp) + "\n"
	})
	if err != nil {
		return 0, fmt.Errorf("write origin: %w", err)
	}
	return origin, nil
}

// randomOrigin returns a random origin for durable changes.
func randomOrigin() crdt.Origin {
	for {
		var b [8]byte
		_, _ = rand.Read(b[:]) // never fails
		if o := crdt.Origin(binary.LittleEndian.Uint64(b[:])) &^ volatileOrigin; o != 0 {
			return o
		}
	}
}

// randomVolatileOrigin returns a random origin for memory-only changes.
func randomVolatileOrigin() crdt.Origin { return randomOrigin() | volatileOrigin }

// machineFiles identify the machine. The first identifies the installation. The second identifies
// the hardware or virtual machine, and is not cloned with the disk.
var machineFiles = [...]string{"/etc/machine-id", "/sys/class/dmi/id/product_uuid"}

// fingerprint returns a hash that differs for a copy of the directory, or "" if it is unknown. It
// hashes Config.Fingerprint, or else the machine's identity and the inodes of the directory and the
// origin file.
func fingerprint(cfg Config, path string) string {
	h := sha256.New()
	if cfg.Fingerprint != "" {
		fmt.Fprintln(h, "given", cfg.Fingerprint)
		return hex.EncodeToString(h.Sum(nil)[:16])
	}
	if vfs.Root(cfg.FS) != vfs.Default {
		return ""
	}
	for _, name := range machineFiles {
		b, err := os.ReadFile(name)
		if err != nil {
			b = nil // use an empty value
		}
		fmt.Fprintf(h, "%s %q\n", name, b)
	}
	for _, name := range []string{cfg.Dir, path} {
		info, err := os.Stat(name)
		if err != nil {
			return ""
		}
		if st, ok := info.Sys().(*syscall.Stat_t); ok {
			fmt.Fprintln(h, st.Ino)
		}
	}
	return hex.EncodeToString(h.Sum(nil)[:16])
}

// mayBeRestored reports whether the disk may have been rolled back since its origin last wrote to
// it. newOrigin says that the origin was just created.
func (s *Store) mayBeRestored(newOrigin bool) (bool, error) {
	if newOrigin || s.cfg.RunFile == "" {
		return false, nil
	}
	logged, err := getBytes(s.db, runKey)
	if err != nil {
		return false, err
	}
	run, err := os.ReadFile(s.cfg.RunFile)
	return err != nil || !strings.HasPrefix(string(run), bootID()) || !bytes.Equal(run, logged), nil
}

// writeRunID writes a new random ID to the run file and, through b, to the log. After a crash
// between the two writes they differ, and the next start assumes a restored disk. It is called when
// maybeRestored is cleared, and at each start and stop while it is clear, so that an older copy of
// the directory does not match.
func (c *committer) writeRunID(b *pebble.Batch) {
	path := c.store.cfg.RunFile
	if path == "" {
		return
	}
	run := []byte(bootID() + rand.Text())
	c.must(b.Set(runKey, run, nil))
	c.must(b.Set(sharedRunKey, run, nil))
	if err := os.WriteFile(path, run, 0o600); err != nil {
		c.store.cfg.Log.Warn("cannot write run file; the next start will assume that the disk was restored", "err", errors.Join(err, os.Remove(path)))
	}
}

// KeepOrigin declares that this replica has all changes of its origin, as far as the peers know. The
// store then keeps its origin; see Config.RunFile.
func (s *Store) KeepOrigin(ctx context.Context) error {
	return s.submit(ctx, &request{do: func(c *committer, b *batch) error {
		if c.maybeRestored {
			c.maybeRestored = false
			c.writeRunID(c.disk(b))
		}
		return nil
	}})
}

// renewOrigins switches to new durable and memory-only origins while the store runs.
func (c *committer) renewOrigins(b *batch) {
	c.renewDurableOrigin(b)
	vv := &c.head.included
	others := vv.others.Clone()
	others.Note(vv.memory)
	vv.memory, vv.others = crdt.Dot{Origin: randomVolatileOrigin()}, others
}

// renewDurableOrigin switches to a new durable origin, which cannot have lost changes. The version
// vector keeps the old origin up to its last known change.
func (c *committer) renewDurableOrigin(b *batch) {
	vv := &c.head.included
	others := vv.others.Clone()
	others.Note(vv.own)
	vv.own, vv.others = crdt.Dot{Origin: randomOrigin()}, others
	c.must(c.disk(b).Set(originKey, encodeOrigin(c.store.base, vv.own.Origin), nil))
	c.maybeRestored = false
	c.writeRunID(c.disk(b))
}

// encodeOrigin encodes the current origin together with base, the one in the file.
func encodeOrigin(base, origin crdt.Origin) []byte {
	b := protowire.AppendFixed64(make([]byte, 0, 16), uint64(base))
	return protowire.AppendFixed64(b, uint64(origin))
}

// readOrigin returns the origin that replaced base according to the log, or else base.
func readOrigin(db *pebble.DB, base crdt.Origin) (crdt.Origin, error) {
	b, err := getBytes(db, originKey)
	if err != nil || b == nil {
		return base, err
	}
	if len(b) != 16 {
		return 0, fmt.Errorf("decode origin: %d bytes, want 16", len(b))
	}
	if crdt.Origin(binary.LittleEndian.Uint64(b)) != base {
		return base, nil // the file is new: the directory was copied or restored
	}
	return crdt.Origin(binary.LittleEndian.Uint64(b[8:])), nil
}
