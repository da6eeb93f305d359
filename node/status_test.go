package node

import (
	"fmt"
	"log/slog"
	"testing"

	"github.com/mootkube/moot/node/control"
	"github.com/mootkube/moot/node/health"
)

func TestBoardIsReadyWithAllComponents(t *testing.T) {
	b := board{status: control.Status{Reason: "starting"}, tracker: health.Tracker{Log: slog.New(slog.DiscardHandler)}}
	check := func(when, want string) {
		t.Helper()
		s := b.read(t.Context())
		if got := fmt.Sprintf("%v %q %q", s.Ready, s.Reason, s.Degraded); got != want {
			t.Errorf("%s: %s, want %s", when, got, want)
		}
	}
	b.setDegraded("DNS", "port 53 is in use")
	check("while it starts", `false "starting" ["DNS: port 53 is in use"]`)
	b.setDegraded("DNS", "it still is")
	b.start()
	check("started", `false "DNS: it still is" ["DNS: it still is"]`)
	b.setDegraded("kubelet", "crash\nloop")
	b.setDegraded("DNS", "")
	check("with DNS", `false "kubelet: crash; loop" ["kubelet: crash; loop"]`)
	b.setDegraded("kubelet", "")
	check("with all", `true "" []`)
}
