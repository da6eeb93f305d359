package store

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"slices"

	"github.com/cockroachdb/pebble/v2"

	"github.com/mootkube/moot/gossip/crdt"
	"github.com/mootkube/moot/gossip/store/disk"
)

// errMissing: the log does not hold the revision any more.
var errMissing = errors.New("revision is not in the log")

// recordInMemory returns v's record if it is in memory, or nil.
func (s *Store) recordInMemory(v *version) *crdt.Record {
	if v.rec != nil {
		return v.rec
	}
	return s.recent.get(v.rev)
}

// record returns v's record. It fails with errMissing if the record has been compacted.
func (s *Store) record(v *version) (*crdt.Record, error) {
	if r := s.recordInMemory(v); r != nil {
		return r, nil
	}
	s.dbMu.RLock()
	defer s.dbMu.RUnlock()
	if s.closed {
		return nil, ErrClosed
	}
	b, err := getBytes(s.db, numberKey(logPrefix, v.rev))
	if err != nil {
		return nil, damagedRevision(v.rev, err)
	}
	if b == nil {
		return nil, errMissing
	}
	r, err := crdt.DecodeRecord(b)
	if err != nil {
		return nil, damagedRevision(v.rev, err)
	}
	return r, nil
}

func damagedRevision(rev int64, err error) error {
	return fmt.Errorf("read revision %d: %w: %s", rev, ErrDamaged, disk.OneLine(err.Error()))
}

// value returns v's value.
func (s *Store) value(v *version) ([]byte, error) {
	if r := s.recordInMemory(v); r != nil {
		return r.Value, nil
	}
	if value, ok := s.cached.get(v.rev); ok {
		return value, nil
	}
	kvs := []KeyValue{{ModRevision: v.rev}}
	err := s.readValues(kvs, []int{0})
	return kvs[0].Value, err
}

// keyValue returns the key as of v.
func (s *Store) keyValue(key []byte, v *version) (KeyValue, error) {
	value, err := s.value(v)
	if err != nil {
		return KeyValue{}, err
	}
	kv := header(key, v)
	kv.Value = value
	return kv, nil
}

// header returns the key as of v without its value.
func header(key []byte, v *version) KeyValue {
	return KeyValue{
		Key:            key,
		CreateRevision: v.create,
		ModRevision:    v.rev,
		Version:        v.version,
		Lease:          v.lease,
	}
}

// keyValues returns the keys as of their versions.
func (s *Store) keyValues(found []selected, keysOnly bool) ([]KeyValue, error) {
	if len(found) == 0 {
		return nil, nil
	}
	kvs := make([]KeyValue, len(found))
	for i, f := range found {
		kvs[i] = header(f.key, f.ver)
	}
	if keysOnly {
		return kvs, nil
	}
	absent := s.cached.fill(kvs, s.recent.fill(kvs, found))
	if len(absent) == 0 {
		return kvs, nil
	}
	if err := s.readValues(kvs, absent); err != nil {
		return nil, err
	}
	s.cached.add(kvs, absent)
	return kvs, nil
}

// scanFrom is the number of values from which one sequential pass over the log is faster than
// separate lookups.
const scanFrom = 4

// readValues reads the values of the listed entries of kvs from the log.
func (s *Store) readValues(kvs []KeyValue, absent []int) (err error) {
	s.dbMu.RLock()
	defer s.dbMu.RUnlock()
	if s.closed {
		return ErrClosed
	}
	if len(absent) >= scanFrom {
		return s.scanValues(kvs, absent)
	}
	for _, i := range absent {
		rev := kvs[i].ModRevision
		b, closer, err := s.db.Get(numberKey(logPrefix, rev))
		if errors.Is(err, pebble.ErrNotFound) {
			return errMissing
		}
		if err != nil {
			return damagedRevision(rev, err)
		}
		err = kvs[i].takeValue(b)
		if err = errors.Join(err, closer.Close()); err != nil {
			return err
		}
	}
	return nil
}

// takeValue sets the value from an encoded record.
func (kv *KeyValue) takeValue(record []byte) error {
	value, err := crdt.ValueOf(record)
	if err != nil {
		return damagedRevision(kv.ModRevision, err)
	}
	kv.Value = bytes.Clone(value)
	return nil
}

func (s *Store) scanValues(kvs []KeyValue, absent []int) error {
	slices.SortFunc(absent, func(a, b int) int { return cmp.Compare(kvs[a].ModRevision, kvs[b].ModRevision) })
	iter, err := s.db.NewIter(&pebble.IterOptions{
		LowerBound: []byte{logPrefix}, UpperBound: []byte{logPrefix + 1},
	})
	if err != nil {
		return fmt.Errorf("read log: %w: %s", ErrDamaged, disk.OneLine(err.Error()))
	}
	for _, i := range absent {
		b, err := seek(iter, kvs[i].ModRevision)
		if err == nil {
			err = kvs[i].takeValue(b)
		}
		if err != nil {
			return errors.Join(err, iter.Close())
		}
	}
	return iter.Close()
}

// seek returns the encoded record of a revision, which is valid until the iterator
// moves on.
func seek(iter *pebble.Iterator, rev int64) ([]byte, error) {
	key := numberKey(logPrefix, rev)
	if !iter.SeekGE(key) || !bytes.Equal(iter.Key(), key) {
		if err := iter.Error(); err != nil {
			return nil, damagedRevision(rev, err)
		}
		return nil, errMissing
	}
	b, err := iter.ValueAndErr()
	if err != nil {
		return nil, damagedRevision(rev, err)
	}
	return b, nil
}

func seekRecord(iter *pebble.Iterator, rev int64) (*crdt.Record, error) {
	b, err := seek(iter, rev)
	if err != nil {
		return nil, err
	}
	r, err := crdt.DecodeRecord(bytes.Clone(b))
	if err != nil {
		return nil, damagedRevision(rev, err)
	}
	return r, nil
}

// records returns the versions' records, with nil for compacted ones. It reads from disk in log
// order.
func (s *Store) records(versions []*version) ([]*crdt.Record, error) {
	all := make([]*crdt.Record, len(versions))
	var absent []int
	for i, v := range versions {
		if all[i] = s.recordInMemory(v); all[i] == nil {
			absent = append(absent, i)
		}
	}
	if len(absent) == 0 {
		return all, nil
	}
	slices.SortFunc(absent, func(a, b int) int { return cmp.Compare(versions[a].rev, versions[b].rev) })
	s.dbMu.RLock()
	defer s.dbMu.RUnlock()
	if s.closed {
		return nil, ErrClosed
	}
	iter, err := s.db.NewIter(&pebble.IterOptions{
		LowerBound: []byte{logPrefix}, UpperBound: []byte{logPrefix + 1},
	})
	if err != nil {
		return nil, fmt.Errorf("read log: %w: %s", ErrDamaged, disk.OneLine(err.Error()))
	}
	for _, i := range absent {
		all[i], err = seekRecord(iter, versions[i].rev)
		if errors.Is(err, errMissing) {
			all[i], err = nil, nil
		}
		if err != nil {
			break
		}
	}
	return all, errors.Join(err, iter.Close())
}
