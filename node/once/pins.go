package once

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"

	"github.com/mootkube/moot/gossip/primary"
	"github.com/mootkube/moot/node/atomicfile"
	"github.com/mootkube/moot/node/fence"
)

// loadPins reads the pins that this node relies on. A damaged file has none, so its pods need the
// lease until they are pinned again.
func loadPins(file string) (pins []primary.Pin, err error) {
	data, err := os.ReadFile(file)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("read the pinned pods: %w", err)
	}
	if json.Unmarshal(data, &pins) != nil {
		pins = nil
	}
	return pins, nil
}

func savePins(file string, pins []primary.Pin) error {
	data, err := json.Marshal(pins)
	if err == nil {
		err = atomicfile.Swap(file, data)
	}
	if err != nil {
		return fmt.Errorf("store the pinned pods: %w", err)
	}
	return nil
}

func pinsPod(pins []primary.Pin, uid string) bool {
	return slices.ContainsFunc(pins, func(p primary.Pin) bool { return p.UID == uid })
}

// wantPins sets the pins that this node's pods should have, and reports whether that is a change.
func (l *Locks) wantPins(pins []primary.Pin) (changed bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	changed, l.wantedPins = !slices.Equal(pins, l.wantedPins), pins
	return changed
}

// pins returns the pins that this node relies on, and those that it wants.
func (l *Locks) pins() (relied, wanted []primary.Pin) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.pinned, l.wantedPins
}

// pinsToStoreLocked returns the pins that the record should have. A pod is pinned only while it
// has its identity, and stays in the record for as long as this node relies on that.
func (l *Locks) pinsToStoreLocked(s fence.State) []primary.Pin {
	pins := slices.Clone(l.pinned)
	for _, pin := range l.wantedPins {
		if !pinsPod(pins, pin.UID) && l.runs(s, pin.UID) {
			pins = append(pins, pin)
		}
	}
	return pins
}

// Pin implements [primary.Fence]. A pod is in the fence's state or in the pins' file at all times.
func (l *Locks) Pin(stored []primary.Pin) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	next := slices.DeleteFunc(l.pinsToStoreLocked(l.currentLocked()), func(pin primary.Pin) bool {
		return !slices.Contains(stored, pin) || !slices.Contains(l.wantedPins, pin)
	})
	if !slices.Equal(next, l.pinned) {
		if err := l.updateLocked(func(s *fence.State) { l.guardUnpinnedLocked(s, next) }); err != nil {
			return err
		}
		if err := savePins(l.cfg.PinsFile, next); err != nil {
			return err
		}
		l.pinned = next
	}
	return l.updateLocked(l.sparePinnedLocked)
}

// guardUnpinnedLocked hands the pods that lose their pin to the fence. A pod without a cgroup has
// not started since the last boot, and asks for its identity when it does.
func (l *Locks) guardUnpinnedLocked(s *fence.State, next []primary.Pin) {
	for _, pin := range l.pinned {
		if pinsPod(next, pin.UID) || slices.ContainsFunc(s.Pods, hasUID(pin.UID)) {
			continue
		}
		if cgroup := l.findCgroup(pin.UID); cgroup != "" {
			s.Pods = append(s.Pods, fence.Pod{UID: pin.UID, Identity: pin.Identity, Cgroup: cgroup})
		}
	}
}

// sparePinnedLocked takes the pinned pods away from the fence.
func (l *Locks) sparePinnedLocked(s *fence.State) {
	s.Pods = slices.DeleteFunc(s.Pods, func(p fence.Pod) bool { return pinsPod(l.pinned, p.UID) })
}
