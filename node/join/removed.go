package join

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"time"

	"github.com/mootkube/moot/gossip/store"
)

const removedPrefix = "/moot/removed/"

// Removal records a removed machine. Members reject all its traffic.
type Removal struct {
	Machine string     `json:"machine"`
	Name    string     `json:"name"`
	Address netip.Addr `json:"address"`
	At      time.Time  `json:"at"`
}

// RemovedMachines returns the key range of the removed machines.
func RemovedMachines() store.RangeRequest { return prefixRange(removedPrefix) }

// LockOut locks a member's machine out of the cluster by recording it as removed. It does nothing if
// there is no member record with that name.
func (r *Registry) LockOut(ctx context.Context, name string) error {
	all, err := r.List(ctx)
	if err != nil {
		return err
	}
	for _, m := range all {
		if m.Name != name || m.Machine == "" {
			continue
		}
		value, err := json.Marshal(Removal{Machine: m.Machine, Name: name, Address: m.Address.Addr(), At: r.now().UTC().Truncate(time.Second)})
		if err == nil {
			_, err = r.store.Txn(ctx, store.Txn{Then: []store.Op{{Kind: store.OpPut, Key: []byte(removedPrefix + m.Machine), Value: value}}})
		}
		if err != nil {
			return fmt.Errorf("lock %s out: %w", name, err)
		}
	}
	return nil
}

// Removed lists the machines that were removed.
func (r *Registry) Removed(ctx context.Context) ([]Removal, error) {
	result, err := r.store.Range(ctx, RemovedMachines())
	if err != nil {
		return nil, fmt.Errorf("list removed machines: %w", err)
	}
	var all []Removal
	var errs []error
	for _, kv := range result.KVs {
		var one Removal
		if err := json.Unmarshal(kv.Value, &one); err != nil {
			errs = append(errs, fmt.Errorf("read %s: %w", kv.Key, err))
		}
		one.Machine = strings.TrimPrefix(string(kv.Key), removedPrefix) // stays locked out
		all = append(all, one)
	}
	return all, errors.Join(errs...)
}

func (r *Registry) isRemoved(ctx context.Context, machine string) (bool, error) {
	result, err := r.store.Range(ctx, store.RangeRequest{Key: []byte(removedPrefix + machine)})
	if err != nil {
		return false, fmt.Errorf("look for removed machine: %w", err)
	}
	return len(result.KVs) > 0, nil
}
