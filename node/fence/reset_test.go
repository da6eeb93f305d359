package fence

import (
	"os"
	"path/filepath"
	"testing"
	"time"
)

func TestSetReset(t *testing.T) {
	for text, valid := range map[string]bool{
		"off": true, "reboot": true, "/dev/watchdog": true, "/dev/watchdog12": true,
		"": false, "on": false, "watchdog": false, "/dev/watchdogs": false, "/dev/watchdog/../null": false,
	} {
		got, want := ResetOff, ResetOff
		if valid {
			want = Reset(text)
		}
		if err := got.Set(text); (err == nil) != valid || got != want {
			t.Errorf("%q: got %q, %v", text, got, err)
		}
	}
}

func TestStopsWithin(t *testing.T) {
	for reset, want := range map[Reset]time.Duration{
		ResetOff:        22500 * time.Millisecond,
		ResetReboot:     27750 * time.Millisecond,
		"/dev/watchdog": 38250 * time.Millisecond,
	} {
		if got := reset.StopsWithin(20 * time.Second); got != want {
			t.Errorf("%s: got %s, want %s", reset, got, want)
		}
	}
}

// An ordinary file stands in for the device, since a real one would reset the machine.
func TestFeedAndTurnOffWatchdog(t *testing.T) {
	file, err := os.Create(filepath.Join(t.TempDir(), "file"))
	must(t, err)
	m := machine{watchdog: file}
	for _, device := range []string{file.Name(), file.Name(), "", ""} {
		must(t, m.feed(device))
	}
	if data, _ := os.ReadFile(file.Name()); string(data) != "\x00\x00V" {
		t.Errorf("wrote %q", data)
	}
	if err := m.feed(file.Name()); err == nil || m.watchdog != nil {
		t.Errorf("kept a watchdog whose timeout is unknown: %v", err)
	}
}
