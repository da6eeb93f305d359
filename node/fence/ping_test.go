package fence

import (
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/mootkube/moot/gossip/ping"
)

// pinged sends one ping and returns the reply, if one comes soon.
func pinged(t *testing.T, at netip.AddrPort, keys ping.Keys) (ping.Reply, bool) {
	t.Helper()
	conn, err := net.DialUDP("udp", nil, net.UDPAddrFromAddrPort(at)) // takes replies only from there
	must(t, err)
	defer func() { _ = conn.Close() }()
	request, err := keys[0].SealRequest(ping.Request{Nonce: ping.NewNonce(), From: "n2", To: "n1"})
	must(t, err)
	_, err = conn.Write(request)
	must(t, err)
	must(t, conn.SetReadDeadline(time.Now().Add(200*time.Millisecond)))
	buf := make([]byte, ping.MaxSize)
	n, _ := conn.Read(buf)
	reply, err := keys.OpenReply(buf[:n])
	return reply, err == nil
}

func TestFenceAnswersPings(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("needs root")
	}
	for _, ip := range []string{"127.0.0.2", "::1"} {
		t.Run(ip, func(t *testing.T) {
			dir := fenceDir(t)
			boot, err := Boot(dir)
			must(t, err)
			for _, key := range []string{"first", "rotated"} { // the port changes too
				daemon, err := net.ListenUDP("udp", &net.UDPAddr{IP: net.ParseIP(ip)}) // reads nothing
				if err != nil {
					t.Skip(err)
				}
				t.Cleanup(func() { _ = daemon.Close() })
				at, keys := daemon.LocalAddr().(*net.UDPAddr).AddrPort(), ping.DeriveKeys([][]byte{[]byte(key)})
				must(t, AnswerPings(dir, ping.Config{Name: "n1", Port: at.Port(), Boot: boot, Keys: keys}))
				must(t, Ensure(t.Context(), program(t), dir))
				before := Now()
				eventually(t, "the fence answers", func() bool {
					reply, ok := pinged(t, at, keys)
					return ok && reply.Boot == boot && reply.Clock > before
				})
				if _, ok := pinged(t, at, ping.Keys{{}}); ok {
					t.Error("the fence answered without the key")
				}
			}
			must(t, StopPings(dir))
			eventually(t, "the fence has exited", func() bool { return !Running(dir) })
		})
	}
}

func TestBootLastsAsLongAsTheDirectory(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "fence")
	boot := func() ping.Boot {
		id, err := Boot(dir)
		must(t, err)
		return id
	}
	first := boot()
	if boot() != first {
		t.Error("the ID changed")
	}
	must(t, os.RemoveAll(dir))
	if boot() == first {
		t.Error("the ID survived the directory")
	}
}

func TestAnotherBinaryTakesOver(t *testing.T) {
	p, dir := startPod(t, "v2", "v1"), fenceDir(t)
	saveLease(t, dir, time.Hour, p.Pod)
	binary, err := os.ReadFile(program(t))
	must(t, err)
	older := filepath.Join(t.TempDir(), "older")
	must(t, os.WriteFile(older, binary, 0o700))
	old := &exec.Cmd{Path: older, Args: []string{Name, dir}}
	must(t, old.Start())
	eventually(t, "the old fence runs", func() bool { return runs(older, dir) })
	must(t, old.Process.Signal(syscall.SIGSTOP)) // it need not cooperate
	must(t, Ensure(t.Context(), program(t), dir))
	if err := old.Wait(); !wasKilled(old) || !p.Cgroup.Populated() {
		t.Fatalf("the old fence ended with %v; the pod runs: %t", err, p.Cgroup.Populated())
	}
	saveLease(t, dir, 0, p.Pod)
	p.awaitKill(t)
}

func FuzzSplitPacket(f *testing.F) {
	f.Add(false, append([]byte{0x4f}, make([]byte, 30)...), []byte{})
	f.Add(true, []byte{1}, make([]byte, 36))
	f.Fuzz(func(t *testing.T, v6 bool, packet, control []byte) {
		if udp, source := splitPacket(v6, packet, control); udp != nil && source == nil {
			t.Error("a packet without a destination")
		}
	})
}
