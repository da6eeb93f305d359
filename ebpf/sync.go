package ebpf

import (
	"errors"
	"fmt"
	"slices"
)

// entry records what the maps hold for a frontend.
type entry struct {
	service service
	digest  uint64 // hash of everything written for it; 0 if unknown
	slots   uint32 // number of entries in moot_slots
	parts   uint32 // number of entries in moot_tables
	table   uint64 // sum of an adopted table that has not been compared yet
	members map[memberKey]uint8
	sources map[sourceKey]bool
}

// change moves one frontend from its old entry to its next.
type change struct {
	front     Frontend
	name      string
	key       frontendKey
	old, next *entry
	slots     []backend
	table     []table
}

// Apply writes the frontends in set and removes those in gone. Each frontend switches atomically
// from its old backends to the new ones. An unchanged frontend costs no write. The error names the
// frontends that failed; all others are applied.
func (b *Balancer) Apply(set map[Frontend]Service, gone []Frontend) error {
	keys := make([]frontendKey, 0, len(gone))
	var errs []error
	for _, f := range gone {
		if err := f.valid(); err != nil {
			errs = append(errs, fmt.Errorf("remove: %w", err))
			continue
		}
		keys = append(keys, keyOf(f))
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	return errors.Join(append(errs, b.dropLocked(keys), b.setLocked(set))...)
}

// Resync makes the maps hold exactly want. It relies on its record of what it wrote or adopted, and
// does not read the maps again.
func (b *Balancer) Resync(want map[Frontend]Service) error {
	keep := map[frontendKey]bool{}
	for f := range want {
		if f.valid() == nil { // otherwise setLocked reports it
			keep[keyOf(f)] = true
		}
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	var gone []frontendKey
	for key := range b.entries {
		if !keep[key] {
			gone = append(gone, key)
		}
	}
	errs := []error{b.dropLocked(gone), b.setLocked(want)}
	if !b.attached {
		errs = append(errs, b.attach())
	}
	return errors.Join(errs...)
}

// setLocked writes the changes in batches: large enough to save system calls, and small enough that
// no change waits long.
func (b *Balancer) setLocked(set map[Frontend]Service) error {
	var errs []error
	var some []*change
	writes := 0
	for f, s := range set {
		c, err := b.plan(f, s)
		if err != nil {
			errs = append(errs, err)
		}
		if c == nil {
			continue
		}
		some = append(some, c)
		writes += 1 + len(c.slots) + len(c.table) + len(c.next.members)
		if writes >= maxBatch {
			errs = append(errs, b.commit(some))
			some, writes = some[:0], 0
		}
	}
	return errors.Join(append(errs, b.commit(some))...)
}

// number returns a number that no frontend and no set uses.
func (b *Balancer) number() uint32 {
	b.next++
	return b.next - 1
}

// plan returns the change for a frontend, or nil if the maps are up to date.
func (b *Balancer) plan(f Frontend, s Service) (*change, error) {
	if err := valid(f, s); err != nil {
		return nil, fmt.Errorf("set %s of %s: %w", f, s.Name, err)
	}
	key, slots := keyOf(f), slotsOf(s)
	draining := drainingOf(f, s, slots)
	next := &entry{service: service{Slots: uint32(len(slots)), Affinity: affinitySeconds(s.Affinity)}}
	if len(slots) <= near {
		next.service.Flags |= serviceNear
	} else {
		next.slots = next.service.Slots
	}
	if s.Drop {
		next.service.Flags |= serviceDrop
	}
	if len(s.Sources) > 0 {
		next.service.Flags |= serviceSources
	}
	if s.NoMaglev {
		next.service.Flags |= servicePlain
	}
	if s.Daemon {
		next.service.Flags |= serviceDaemon
	}
	sources := sourcesOf(s.Sources)
	next.digest = b.digest(next.service, slots, draining, hasMembers(key, next.service), sources)
	old, known := b.entries[key]
	same := known && old.digest == next.digest
	if same && old.table == 0 {
		return nil, nil
	}
	c := &change{front: f, name: s.Name, key: key, old: old, next: next, slots: slots}
	if hasTable(key, next.service) {
		c.table, next.service.Slots = tableOf(slots)
		next.parts = uint32(len(c.table))
	}
	if same && old.table == b.sum(c.table) {
		old.table = 0
		return nil, nil
	}
	if known {
		next.service.ID = old.service.ID
	} else {
		next.service.ID, c.old = b.number(), &entry{}
	}
	next.service.Set = b.number()
	if hasMembers(key, next.service) {
		next.members = map[memberKey]uint8{}
		for _, to := range slices.Concat(slots, draining) {
			next.members[memberKey{ID: next.service.ID, Addr: to.Addr, Port: to.Port}] = uint8(to.Flags)
		}
	}
	for _, key := range sources {
		if next.sources == nil {
			next.sources = map[sourceKey]bool{}
		}
		key.ID = next.service.ID
		next.sources[key] = true
	}
	return c, nil
}

// revives reports whether the change gives a UDP frontend its first backend. Sockets may be waiting
// for that.
func (c *change) revives() bool {
	return c.front.Protocol == UDP && c.front.Side == Inside && c.old.service.Slots == 0 && c.next.service.Slots > 0
}

// hasTable reports whether the frontend has a Maglev table.
func hasTable(key frontendKey, s service) bool {
	return Side(key.Side) == Outside && s.Flags&servicePlain == 0
}

// hasMembers reports whether the programs look up the frontend's backends by address.
func hasMembers(key frontendKey, s service) bool {
	return s.Affinity != 0 || Side(key.Side) == Outside
}

// commit writes the new entries, switches the frontends to them, and deletes the old entries. If
// the batch fails, it commits the changes one by one, so that only the faulty one fails.
func (b *Balancer) commit(some []*change) error {
	if len(some) == 0 {
		return nil
	}
	err := b.write(some)
	if err == nil {
		keys, values := make([]frontendKey, 0, len(some)), make([]frontendValue, 0, len(some))
		for _, c := range some {
			keys, values = append(keys, c.key), append(values, valueOf(c.next.service, c.slots))
		}
		if err = putAll(b.coll.Maps["moot_services"], keys, values); err != nil {
			err = fmt.Errorf("write service: %w", err)
		}
	}
	switch {
	case err == nil:
		var rest garbage
		for _, c := range some {
			b.entries[c.key] = c.next
			b.revived = b.revived || c.revives()
			rest.add(c.old, c.next)
		}
		return b.clear(&rest)
	case len(some) == 1:
		c := some[0] // no frontend refers to the written entries
		var rest garbage
		rest.add(c.next, c.old)
		return fmt.Errorf("set %s of %s: %w", c.front, c.name, errors.Join(err, b.clear(&rest)))
	}
	var errs []error
	for _, c := range some {
		errs = append(errs, b.commit([]*change{c}))
	}
	return errors.Join(errs...)
}

func (b *Balancer) write(some []*change) error {
	var slotKeys, tableKeys []slotKey
	var slots []backend
	var tables []table
	var memberKeys []memberKey
	var flags []uint8
	for _, c := range some {
		for i, slot := range c.slots[:c.next.slots] {
			slotKeys, slots = append(slotKeys, slotKey{c.next.service.Set, uint32(i)}), append(slots, slot)
		}
		for i, part := range c.table {
			tableKeys, tables = append(tableKeys, slotKey{c.next.service.Set, uint32(i)}), append(tables, part)
		}
		for key, of := range c.next.members {
			memberKeys, flags = append(memberKeys, key), append(flags, of)
		}
	}
	if err := putAll(b.coll.Maps["moot_slots"], slotKeys, slots); err != nil {
		return fmt.Errorf("write slots: %w", err)
	}
	if err := putAll(b.coll.Maps["moot_tables"], tableKeys, tables); err != nil {
		return fmt.Errorf("write tables: %w", err)
	}
	if err := putAll(b.coll.Maps["moot_members"], memberKeys, flags); err != nil {
		return fmt.Errorf("write members: %w", err)
	}
	for _, c := range some {
		for key := range c.next.sources {
			m := b.coll.Maps["moot_sources"]
			if err := m.Put(key, uint8(1)); err != nil {
				return fmt.Errorf("write sources: %w", explainFull(m, err))
			}
		}
	}
	return nil
}

// garbage lists map entries that no frontend refers to.
type garbage struct {
	slots, tables []slotKey
	members       []memberKey
	sources       []sourceKey
}

// add adds the map entries of e that keep does not have.
func (r *garbage) add(e, keep *entry) {
	for i := range e.slots {
		r.slots = append(r.slots, slotKey{e.service.Set, i})
	}
	for i := range e.parts {
		r.tables = append(r.tables, slotKey{e.service.Set, i})
	}
	for key := range e.members {
		if _, kept := keep.members[key]; !kept {
			r.members = append(r.members, key)
		}
	}
	for key := range e.sources {
		if !keep.sources[key] {
			r.sources = append(r.sources, key)
		}
	}
}

func (b *Balancer) clear(r *garbage) error {
	errs := []error{
		deleteAll(b.coll.Maps["moot_slots"], r.slots), deleteAll(b.coll.Maps["moot_tables"], r.tables),
		deleteAll(b.coll.Maps["moot_members"], r.members),
	}
	for _, key := range r.sources {
		errs = append(errs, deleteAll(b.coll.Maps["moot_sources"], []sourceKey{key}))
	}
	return errors.Join(errs...)
}

func (b *Balancer) dropLocked(keys []frontendKey) error {
	var rest garbage
	known := make([]frontendKey, 0, len(keys))
	for _, key := range keys {
		if _, ok := b.entries[key]; ok {
			known = append(known, key)
		}
	}
	if err := deleteAll(b.coll.Maps["moot_services"], known); err != nil {
		return fmt.Errorf("remove services: %w", err)
	}
	for _, key := range known {
		if e, ok := b.entries[key]; ok { // the key may be listed twice
			rest.add(e, &entry{})
			delete(b.entries, key)
		}
	}
	return b.clear(&rest)
}
