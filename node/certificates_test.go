package node

import (
	"context"
	"errors"
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"k8s.io/client-go/tools/clientcmd"

	"github.com/mootkube/moot/gossip/wake"
	"github.com/mootkube/moot/node/config"
	"github.com/mootkube/moot/node/control"
	"github.com/mootkube/moot/node/datadir"
	"github.com/mootkube/moot/node/pki"
)

const day = 24 * time.Hour

// certified returns a node with its first certificates, in 2026 of a synctest bubble.
func certified(t *testing.T) (*Node, string) {
	t.Helper()
	wake.Sleep(t.Context(), time.Until(time.Date(2026, 12, 1, 0, 0, 0, 0, time.UTC)))
	cfg := config.Default()
	cfg.DataDir, cfg.NodeName, cfg.NodeIP = t.TempDir(), "n1", netip.MustParseAddr("192.0.2.1")
	n := &Node{cfg: cfg, log: slog.New(slog.DiscardHandler)}
	if _, err := n.issueKeys(&datadir.Membership{}); err != nil {
		t.Fatal(err)
	}
	return n, cfg.PKIDir()
}

// keepCertificates runs the certificate component until the test ends.
func (n *Node) keepCertificates(t *testing.T) {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() { ended <- n.certificateComponent(&datadir.Membership{}).run(ctx, func() {}) }()
	t.Cleanup(func() {
		cancel()
		if err := <-ended; err != nil {
			t.Error(err)
		}
	})
}

func TestCertificatesAreRenewedWhileTheDaemonRuns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, dir := certified(t)
		wake.Sleep(t.Context(), 500*day)
		n.keepCertificates(t)
		wake.Sleep(t.Context(), 100*day) // the first certificates are past half of their lifetime
		if got, err := pki.Expiring(dir, time.Now().Add(2*365*day)); err != nil || len(got) > 0 {
			t.Errorf("certificates that expire within two years: %v, %v", got, err)
		}
	})
}

// Users may change the admin kubeconfig, for example with kubectl config.
func TestCertificateCheckChangesNoFiles(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, _ := certified(t)
		path := n.cfg.KubeconfigPath()
		kubeconfig, err := clientcmd.LoadFromFile(path)
		if err != nil {
			t.Fatal(err)
		}
		kubeconfig.Contexts[kubeconfig.CurrentContext].Namespace = "shop"
		if err := errors.Join(clientcmd.WriteToFile(*kubeconfig, path), os.Chmod(path, 0o640)); err != nil {
			t.Fatal(err)
		}
		n.keepCertificates(t)
		wake.Sleep(t.Context(), 3*day)
		info, err := os.Stat(path)
		if err != nil {
			t.Fatal(err)
		}
		kubeconfig, err = clientcmd.LoadFromFile(path)
		if err != nil || kubeconfig.Contexts[kubeconfig.CurrentContext].Namespace != "shop" || info.Mode().Perm() != 0o640 {
			t.Errorf("mode %s, %+v: %v", info.Mode(), kubeconfig, err)
		}
	})
}

func TestRenewalIsTriedAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, dir := certified(t)
		obstacle := filepath.Join(dir, "apiserver.crt.new")
		if err := os.MkdirAll(filepath.Join(obstacle, "full"), 0o700); err != nil {
			t.Fatal(err)
		}
		wake.Sleep(t.Context(), 3*365*day-32*day)
		n.keepCertificates(t)
		wake.Sleep(t.Context(), day+time.Minute)
		if got := warnExpiring(dir, time.Now(), time.Now()); len(got) > 0 {
			t.Errorf("warnings 31 days before expiry: %q", got)
		}
		wake.Sleep(t.Context(), 2*day)
		got := warnExpiring(dir, time.Now(), time.Now())
		if all := strings.Join(got, "\n"); !strings.Contains(all, "apiserver.crt expires on 2029-11-30: it could not be renewed") {
			t.Errorf("warnings 29 days before expiry: %q", got)
		}
		if err := os.RemoveAll(obstacle); err != nil {
			t.Fatal(err)
		}
		wake.Sleep(t.Context(), certificateRetry)
		synctest.Wait()
		if got := warnExpiring(dir, time.Now(), time.Now()); len(got) > 0 {
			t.Errorf("warnings an hour after renewal became possible: %q", got)
		}
	})
}

func TestWarnExpiring(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, dir := certified(t)
		started := time.Now()
		wake.Sleep(t.Context(), 10*365*day-29*day)
		if _, err := n.issueKeys(&datadir.Membership{}); err != nil {
			t.Fatal(err)
		}
		got := warnExpiring(dir, started.Add(7*365*day), time.Now())
		want := []string{
			"peers.pem expires on 2036-11-28: run moot keys rotate", "/ca.crt expires on 2036-11-28: renew it on all nodes, see ",
			"/front-proxy-ca.crt expires on 2036-11-28: renew", "API server expires on 2036-11-28: restart this node's daemon",
		}
		if len(got) != len(want) {
			t.Fatalf("warnings when the CAs are about to expire: %q", got)
		}
		for i := range want {
			if !strings.Contains(got[i], want[i]) {
				t.Errorf("warning %d is %q, want %q", i, got[i], want[i])
			}
		}
	})
}

// warnExpiring returns the warnings of the status of a daemon that started at the given time.
func warnExpiring(dir string, started, now time.Time) []string {
	s := control.Status{Started: started}
	s.Conditions = checkCertificates(&s, dir, now)
	repeatAsText(&s)
	return s.Warnings
}
