package security

import (
	"context"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/mootkube/moot/testbed/harness"
)

func TestIsOurs(t *testing.T) {
	to := netip.MustParseAddr("10.77.0.12")
	// Ethernet, IPv4 from .11 to .12, UDP from 7443 to 7443, one byte.
	good, err := hex.DecodeString("026d0a4d000c026d0a4d000b0800" + "4500001d000040004011" + "0000" + "0a4d000b0a4d000c" + "1d131d1300090000" + "2a")
	if err != nil {
		t.Fatal(err)
	}
	if !isOurs(good, to) {
		t.Error("a member's datagram does not match")
	}
	if isOurs(good, netip.MustParseAddr("10.77.0.11")) {
		t.Error("a datagram to another node matches")
	}
	for _, i := range []int{12, 23, 36, 37} {
		bad := slices.Clone(good)
		bad[i]++
		if isOurs(bad, to) {
			t.Errorf("a frame with byte %d changed matches", i)
		}
	}
	if isOurs(good[:41], to) || isOurs(nil, to) {
		t.Error("a short frame matches")
	}
}

// replay captures the members' UDP packets on a node's bridge port for half of the remaining time.
// Then it resends them with their original source addresses.
func replay(ctx context.Context, b *harness.Bed, victim string) (int, error) {
	fd, err := b.Tap(victim)
	if err != nil {
		return 0, err
	}
	defer func() { _ = fd.Close() }()
	end, ok := ctx.Deadline()
	if !ok {
		return 0, errors.New("replay: no end")
	}
	addr, err := b.Addr(victim)
	if err != nil {
		return 0, err
	}
	frames, err := capture(ctx, fd, addr, time.Until(end)/2)
	if err != nil {
		return 0, err
	}
	if len(frames) == 0 {
		return 0, errors.New("replay: no packet between members was captured")
	}
	sent := 0
	err = until(ctx, context.WithoutCancel(ctx), func(i int) error {
		if _, err := fd.Write(frames[i%len(frames)]); err != nil {
			return fmt.Errorf("replay: %w", err)
		}
		sent++
		return nil
	})
	return sent, err
}

// capture collects up to a few thousand frames with members' datagrams to a node's port.
func capture(ctx context.Context, fd *os.File, to netip.Addr, d time.Duration) ([][]byte, error) {
	var frames [][]byte
	end := time.Now().Add(d)
	buf := make([]byte, 2048)
	for time.Now().Before(end) && len(frames) < 5000 && ctx.Err() == nil {
		if err := fd.SetReadDeadline(time.Now().Add(100 * time.Millisecond)); err != nil {
			return nil, fmt.Errorf("replay: %w", err)
		}
		n, err := fd.Read(buf)
		if errors.Is(err, os.ErrDeadlineExceeded) || errors.Is(err, unix.EINTR) {
			continue
		}
		if err != nil {
			return nil, fmt.Errorf("replay: %w", err)
		}
		if isOurs(buf[:n], to) {
			frames = append(frames, append([]byte(nil), buf[:n]...))
		}
	}
	return frames, nil
}

// isOurs reports whether an Ethernet frame carries an IPv4 datagram to Moot's
// port of a node.
func isOurs(frame []byte, to netip.Addr) bool {
	const ethernet, ipv4 = 14, 20
	return len(frame) > ethernet+ipv4+8 && binary.BigEndian.Uint16(frame[12:]) == 0x0800 &&
		frame[ethernet] == 0x45 && frame[ethernet+9] == unix.IPPROTO_UDP &&
		[4]byte(frame[ethernet+16:]) == to.As4() &&
		binary.BigEndian.Uint16(frame[ethernet+ipv4+2:]) == 7443
}
