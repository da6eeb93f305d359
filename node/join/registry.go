package join

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"hash/fnv"
	"math"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/mootkube/moot/gossip"
	"github.com/mootkube/moot/gossip/crdt"
	"github.com/mootkube/moot/gossip/store"
)

// Members returns the key range of the member records.
func Members() store.RangeRequest { return prefixRange(gossip.MembersPrefix) }

// firstNumber is the node number of a cluster's first member.
const firstNumber crdt.NodeNumber = 1

// Registry reads and writes the member records. It is safe for concurrent use, also on several
// members. If both sides of a partition assigned the same name or number, [Registry.UpdateSelf]
// resolves the conflict.
type Registry struct {
	store Store
	now   func() time.Time
}

// NewRegistry returns a Registry that uses s.
func NewRegistry(s Store, now func() time.Time) *Registry { return &Registry{store: s, now: now} }

// List returns the member records, sorted by name.
func (r *Registry) List(ctx context.Context) ([]gossip.MemberRecord, error) {
	result, err := r.store.Range(ctx, prefixRange(gossip.MembersPrefix))
	if err != nil {
		return nil, fmt.Errorf("list members: %w", err)
	}
	var all []gossip.MemberRecord
	for _, kv := range result.KVs {
		var reg gossip.MemberRecord
		if err := json.Unmarshal(kv.Value, &reg); err != nil {
			return nil, fmt.Errorf("read member %s: %w", strings.TrimPrefix(string(kv.Key), gossip.MembersPrefix), err)
		}
		all = append(all, reg)
	}
	return all, nil
}

// Self describes this node as it is configured at this start. [Registry.UpdateSelf] writes it to the
// node's member record.
type Self struct {
	Name    string
	Machine Secret // secret of the data directory
	Number  crdt.NodeNumber
	Address netip.AddrPort
	API     int
	Version string

	Kubernetes int
	Encryption *gossip.Encryption
}

// ErrNameTaken means that the member record with this node's name belongs to another machine.
var ErrNameTaken = errors.New("another machine has this node's name in the cluster")

// ErrRemoved means that this node is no longer a member.
var ErrRemoved = errors.New("this node was removed from the cluster")

// UpdateSelf updates this node's member record and returns it. Call it at startup, and again after
// member records were merged in from the other side of a partition.
//
// If an older member has the same number, this node takes a new one, and the result's Number
// differs from self's. If an older member has the same name, UpdateSelf returns [ErrNameTaken]. If this
// node was removed, it returns [ErrRemoved]. Set entering if the node founded or joined the cluster
// in this start, because its record may not have reached the local replica yet.
func (r *Registry) UpdateSelf(ctx context.Context, self Self, entering bool) (gossip.MemberRecord, error) {
	all, err := r.List(ctx)
	if err != nil {
		return gossip.MemberRecord{}, err
	}
	machine := self.Machine.Hash()
	removed, err := r.isRemoved(ctx, machine)
	if err != nil {
		return gossip.MemberRecord{}, err
	}
	known := slices.ContainsFunc(all, func(m gossip.MemberRecord) bool { return m.Name == self.Name })
	if removed || !known && !entering && len(all) > 0 {
		return gossip.MemberRecord{}, fmt.Errorf("register %s: %w; remove its data directory and join it again with a token", self.Name, ErrRemoved)
	}
	var settled gossip.MemberRecord
	err = update(ctx, r.store, gossip.MembersPrefix+self.Name, func(current []byte) (any, error) {
		settled = gossip.MemberRecord{Name: self.Name, Number: self.Number, Machine: machine, Joined: r.now().UTC().Truncate(time.Second)}
		if current != nil {
			if err := json.Unmarshal(current, &settled); err != nil {
				return nil, err
			}
		}
		if settled.Machine != machine {
			return nil, fmt.Errorf("%w, at %s; join this one again by another --node-name, or run `moot remove %s` if that machine is gone", ErrNameTaken, settled.Address, self.Name)
		}
		if settled.Number == 0 {
			settled.Number = firstNumber
		}
		if losesNumber(settled, all) {
			if settled.Number, err = freeNumber(self.Name, all); err != nil {
				return nil, err
			}
		}
		settled.Address, settled.API, settled.FullRotation, settled.RunOnce = self.Address, self.API, true, true
		settled.Version, settled.Kubernetes, settled.Encryption = self.Version, self.Kubernetes, self.Encryption
		settled.Capability = gossip.CurrentCapability
		return settled, nil
	})
	if err != nil {
		return gossip.MemberRecord{}, fmt.Errorf("register %s: %w", self.Name, err)
	}
	return settled, nil
}

// losesNumber reports whether an older member has the same number as m.
func losesNumber(m gossip.MemberRecord, all []gossip.MemberRecord) bool {
	return slices.ContainsFunc(all, func(o gossip.MemberRecord) bool {
		return o.Name != m.Name && o.Number == m.Number && older(o, m)
	})
}

func older(a, b gossip.MemberRecord) bool {
	return cmp.Or(a.Joined.Compare(b.Joined), strings.Compare(a.Name, b.Name)) < 0
}

// Kubernetes returns the lowest Kubernetes minor version among all members, alive or not.
func (r *Registry) Kubernetes(ctx context.Context) (int, error) {
	all, err := r.List(ctx)
	if err != nil {
		return 0, err
	}
	lowest := math.MaxInt
	for _, m := range all {
		lowest = min(lowest, cmp.Or(m.Kubernetes, FirstKubernetes))
	}
	return lowest, nil
}

// Remove deletes a member record and reports whether it existed.
func (r *Registry) Remove(ctx context.Context, name string) (bool, error) {
	result, err := r.store.Txn(ctx, store.Txn{Then: []store.Op{{Kind: store.OpDelete, Key: []byte(gossip.MembersPrefix + name)}}})
	if err != nil {
		return false, fmt.Errorf("remove member %s: %w", name, err)
	}
	return result.Results[0].Deleted > 0, nil
}

// admit writes the member record of a joining machine, or returns a refusal. A machine that retries
// after an interrupted join keeps its number. useToken is only called after all other checks have
// passed.
func (r *Registry) admit(ctx context.Context, req Request, live []Live, by string, useToken func() (*Refusal, error)) (gossip.MemberRecord, *Refusal, error) {
	all, err := r.List(ctx)
	if err != nil {
		return gossip.MemberRecord{}, nil, err
	}
	machine := req.Machine.Hash()
	refusal := conflict(req, machine, all, live)
	if removed, err := r.isRemoved(ctx, machine); err != nil {
		return gossip.MemberRecord{}, nil, err
	} else if removed {
		refusal = refuse(ReasonName, "this machine was removed from the cluster; run moot reset on it, then join again")
	}
	if refusal == nil {
		refusal, err = useToken()
	}
	if err != nil || refusal != nil {
		return gossip.MemberRecord{}, refusal, err
	}
	var admitted gossip.MemberRecord
	err = update(ctx, r.store, gossip.MembersPrefix+req.Name, func(current []byte) (any, error) {
		admitted, refusal = gossip.MemberRecord{Joined: r.now().UTC().Truncate(time.Second), By: by}, nil
		if current != nil {
			if err := json.Unmarshal(current, &admitted); err != nil {
				return nil, err
			}
			if admitted.Machine != machine { // another machine took the name meanwhile
				refusal = nameTaken(admitted)
				return nil, nil
			}
		}
		if admitted.Number == 0 {
			if admitted.Number, err = freeNumber(req.Name, all); err != nil {
				return nil, err
			}
		}
		admitted.Name, admitted.Machine, admitted.Address = req.Name, machine, req.Address
		admitted.Version, admitted.Kubernetes, admitted.RunOnce = req.Version, req.Kubernetes, req.RunOnce
		admitted.Capability = req.Capability
		return admitted, nil
	})
	if err != nil {
		return gossip.MemberRecord{}, nil, fmt.Errorf("register %s: %w", req.Name, err)
	}
	return admitted, refusal, nil
}

// conflict returns a refusal if the request's name or address collides with an existing member.
func conflict(req Request, machine string, all []gossip.MemberRecord, live []Live) *Refusal {
	for _, m := range live {
		if m.Name == req.Name && m.Address != req.Address {
			return refuse(ReasonName, "a live member at %s is named %s; give this machine another --node-name", m.Address, m.Name)
		}
		if m.Name != req.Name && m.Address == req.Address {
			return refuse(ReasonAddress, "the live member %s has the address %s; give this machine another with --node-ip", m.Name, m.Address)
		}
	}
	for _, m := range all {
		if m.Name == req.Name && m.Machine != machine {
			return nameTaken(m)
		}
	}
	return nil
}

func nameTaken(m gossip.MemberRecord) *Refusal {
	return refuse(ReasonName, "another machine, at %s, is registered by the name %s; give this one another --node-name, "+
		"or run `moot remove %s` on a member if that machine or its data directory is gone", m.Address, m.Name, m.Name)
}

// freeNumber chooses an unused node number. It starts from the hash of the name, so two sides of a
// partition rarely give the same number to different machines.
func freeNumber(name string, all []gossip.MemberRecord) (crdt.NodeNumber, error) {
	const choices = math.MaxUint16 - uint32(firstNumber) // 0 is none, firstNumber the first member's
	taken := map[crdt.NodeNumber]bool{}
	for _, m := range all {
		taken[m.Number] = true
	}
	hash := fnv.New32a()
	hash.Write([]byte(name))
	start := hash.Sum32() % choices
	for i := range choices {
		number := firstNumber + 1 + crdt.NodeNumber((start+i)%choices)
		if !taken[number] {
			return number, nil
		}
	}
	return 0, errors.New("choose node number: all are taken; remove members that are gone")
}
