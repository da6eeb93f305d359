package dns

import (
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"

	"github.com/coredns/caddy"
	"github.com/coredns/coredns/core/dnsserver"
)

// instance is the running CoreDNS and its configuration.
type instance struct {
	running     *caddy.Instance
	corefile    string // the running configuration, after [rewrite]
	lastGood    string // file with the last configuration that loaded
	suspicion   func(netip.Addr) int
	restoreKlog func()
}

func newInstance(stateDir string, suspicion func(netip.Addr) int, restoreKlog func()) *instance {
	if restoreKlog == nil {
		restoreKlog = func() {}
	}
	// Restore the logger right after the plugin's setup. Its start takes a second, during which the
	// rest of the process logs too.
	caddy.RegisterParsingCallback("dns", "kubernetes", func(caddy.Context) error {
		restoreKlog()
		return nil
	})
	return &instance{lastGood: filepath.Join(stateDir, "Corefile"), suspicion: suspicion, restoreKlog: restoreKlog}
}

// load makes CoreDNS run corefile. If that fails, the previous configuration keeps running.
func (i *instance) load(corefile string) (err error) {
	if i.running != nil && corefile == i.corefile {
		return nil
	}
	defer i.restoreKlog()
	defer func() {
		// The plugins' parsers get user input and may panic.
		if r := recover(); r != nil {
			err = fmt.Errorf("load Corefile: %v", r)
		}
	}()
	if err := registerFilter(i.suspicion); err != nil {
		return err
	}
	caddy.Quiet, dnsserver.Quiet = true, true
	input := caddy.CaddyfileInput{Filepath: "Corefile", Contents: []byte(corefile), ServerTypeName: "dns"}
	var next *caddy.Instance
	if i.running == nil {
		next, err = caddy.Start(input)
	} else {
		next, err = i.running.Restart(input)
	}
	if err != nil {
		return fmt.Errorf("load Corefile: %w", err)
	}
	i.running, i.corefile = next, corefile
	if err := writeFile(i.lastGood, []byte(corefile)); err != nil {
		return fmt.Errorf("keep Corefile: %w", err)
	}
	return nil
}

// loadLastGood loads the configuration that ran before the daemon restarted.
func (i *instance) loadLastGood() error {
	corefile, err := os.ReadFile(i.lastGood)
	if err != nil {
		return fmt.Errorf("read last Corefile: %w", err)
	}
	return i.load(string(corefile))
}

func (i *instance) stop() error {
	if i.running == nil {
		return nil
	}
	errs := i.running.ShutdownCallbacks()
	errs = append(errs, i.running.Stop())
	i.running = nil
	return errors.Join(errs...)
}
