package pool

import (
	"math/bits"
	"math/rand/v2"
	"sync/atomic"
)

const (
	// A table grows and is scanned one shard at a time, so no step depends on the pool's size.
	shardBits = 10
	numShards = 1 << shardBits
	// A shard is rebuilt at restLoad percent when it exceeds maxLoad, or falls below half of restLoad.
	maxLoad  = 85
	restLoad = 70
	minSlots = 4

	// Multiplying by mixer spreads hashes that are small numbers, and unmixer reverses it.
	mixer   = 0x9e3779b97f4a7c15
	unmixer = 0xf1de83e19937733d
)

// Headroom is the memory that the inventories of a node share. It is safe for concurrent use.
type Headroom struct {
	Limit func() int64 // in bytes
	used  atomic.Int64
}

// Used returns the bytes of all inventories.
func (r *Headroom) Used() int64 { return r.used.Load() }

// row has the bits of one block, each of which is a column; see part. Bits beyond the row's length are 0. A row is
// valid until its shard gains or loses a row.
type row []byte

func (r row) has(column int) bool { return column>>3 < len(r) && r[column>>3]>>(column&7)&1 != 0 }
func (r row) set(column int)      { r[column>>3] |= 1 << (column & 7) }

func (r row) unset(column int) {
	if column>>3 < len(r) {
		r[column>>3] &^= 1 << (column & 7)
	}
}

func (r row) empty() bool {
	for _, b := range r {
		if b != 0 {
			return false
		}
	}
	return true
}

// table maps engine hashes to rows, with linear probing and without pointers.
type table struct {
	headroom *Headroom
	seed     uint64 // random, so that no publisher can choose colliding hashes
	bytes    int64
	shards   [numShards]shard
}

// shard is one of the independent hash tables of a table.
type shard struct {
	keys     []uint64 // the mixed hash without the shard's number, and a low bit of 1; 0 = free
	rows     []byte
	mapped   []byte // the mapping that holds keys and rows; nil = they are on the heap
	width    int    // of a row, in bytes
	used     int    // slots in use
	loadable int    // rows whose block is loadable; see Inventory.Loadable
}

func newTable(headroom *Headroom) *table { return &table{headroom: headroom, seed: rand.Uint64()} }

// locate returns the number of a hash's shard, and its key there.
func (t *table) locate(hash uint64) (int, uint64) {
	mixed := (hash ^ t.seed) * mixer
	return int(mixed >> (64 - shardBits)), mixed<<shardBits | 1
}

// hashAt reverses locate.
func (t *table) hashAt(number int, key uint64) uint64 {
	mixed := uint64(number)<<(64-shardBits) | key>>shardBits
	return mixed*unmixer ^ t.seed
}

func (s *shard) home(key uint64) int {
	slot, _ := bits.Mul64(key, uint64(len(s.keys)))
	return int(slot)
}

func (s *shard) next(slot int) int {
	if slot+1 == len(s.keys) {
		return 0
	}
	return slot + 1
}

func (s *shard) row(slot int) row { return s.rows[slot*s.width:][:s.width] }

// probe returns the slot that has the key, or the free one where it belongs.
func (s *shard) probe(key uint64) int {
	slot := s.home(key)
	for s.keys[slot] != key && s.keys[slot] != 0 {
		slot = s.next(slot)
	}
	return slot
}

// find returns the row of a key, or nil.
func (s *shard) find(key uint64) row {
	if s.used == 0 {
		return nil
	}
	if slot := s.probe(key); s.keys[slot] == key {
		return s.row(slot)
	}
	return nil
}

// writable returns the row of a key with at least width bytes, and adds it if necessary. It returns nil if there is
// no memory for that. The caller must set a bit in it.
func (t *table) writable(s *shard, key uint64, width int) row {
	r := s.find(key)
	if len(r) >= width {
		return r
	}
	slots := len(s.keys)
	if r == nil && (s.used+1)*100 > slots*maxLoad {
		slots = slotsFor(s.used + 1)
	}
	if slots != len(s.keys) || width > s.width {
		width = max(width, s.width)
		if t.headroom.Used()+size(slots, width)-size(len(s.keys), s.width) > t.headroom.Limit() {
			return nil
		}
		t.rebuild(s, slots, width)
	}
	slot := s.probe(key)
	if s.keys[slot] == 0 {
		s.keys[slot] = key
		s.used++
	}
	return s.row(slot)
}

func slotsFor(rows int) int {
	if rows == 0 {
		return 0
	}
	return max(minSlots, rows*100/restLoad+1)
}

func size(slots, width int) int64 { return int64(slots) * int64(8+width) }

// rebuild moves the rows that are not empty to new memory.
func (t *table) rebuild(s *shard, slots, width int) {
	old := *s
	*s = shard{width: width, loadable: old.loadable}
	s.allocate(slots)
	for from, key := range old.keys {
		if r := old.row(from); key != 0 && !r.empty() {
			to := s.probe(key)
			s.keys[to] = key
			copy(s.row(to), r)
			s.used++
		}
	}
	t.account(size(slots, width) - size(len(old.keys), old.width))
	old.free()
}

func (t *table) account(bytes int64) {
	t.bytes += bytes
	t.headroom.used.Add(bytes)
}

// erase removes a key as remove does, and then shrinks the shard if it is mostly empty.
func (t *table) erase(s *shard, key uint64) {
	t.remove(s, key)
	if 2*slotsFor(s.used) < len(s.keys) {
		t.rebuild(s, slotsFor(s.used), s.width)
	}
}

// remove removes a key whose row is empty, and moves later keys into the gap.
func (t *table) remove(s *shard, key uint64) {
	gap := s.probe(key)
	n := len(s.keys)
	for slot := s.next(gap); s.keys[slot] != 0; slot = s.next(slot) {
		if displacement := (slot - s.home(s.keys[slot]) + n) % n; displacement >= (slot-gap+n)%n {
			s.keys[gap] = s.keys[slot]
			copy(s.row(gap), s.row(slot))
			gap = slot
		}
	}
	s.keys[gap] = 0
	clear(s.row(gap))
	s.used--
}

// edit calls change for each row of a shard, and removes those that it leaves empty.
func (t *table) edit(s *shard, change func(row)) {
	kept := 0
	for slot, key := range s.keys {
		if r := s.row(slot); key != 0 {
			change(r)
			if !r.empty() {
				kept++
			}
		}
	}
	if kept < s.used {
		t.rebuild(s, min(slotsFor(kept), len(s.keys)), s.width)
	}
}

func (t *table) reset() {
	for i := range t.shards {
		t.shards[i].free()
	}
	t.account(-t.bytes)
}
