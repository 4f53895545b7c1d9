package tree

// evictionLog is a ring of recently dropped ranges. Only Explain reads it, so it never affects a score. An
// entry is:
//
//	0  slot (32) | blocks (16) | offset (16)
//	1  chain ref (32) | chain version (32); 0 = unused entry
//
// A lane does not reuse versions. An entry therefore identifies its blocks even after the chain was freed or
// trimmed, as long as chainHistory still has them.
type evictionLog struct {
	ring []uint64 // two words per entry; written by the lane, loaded by readers
	next uint32   // index of the next word to write; private to the lane
}

func (e *evictionLog) init(n int) { e.ring = make([]uint64, 2*max(n, 0)) }

// logEviction records a dropped range. It must run between drops.begin and drops.end, because readers use the
// odd drop clock to detect that the two words may belong to different entries.
func (l *Lane) logEviction(c *replicaRecord, chain ref, from, n uint32) {
	e := &l.evicted
	if len(e.ring) == 0 {
		return
	}
	l.arena.side(chain).setDropped()
	store(&e.ring[e.next], uint64(c.slot())|uint64(n)<<32|uint64(from)<<48)
	store(&e.ring[e.next+1], pack(uint32(chain), hi(l.arena.header(chain)[hLength])))
	if e.next += 2; int(e.next) == len(e.ring) {
		e.next = 0
	}
}

// eachEviction calls found for every logged range of a slot. Readers call it. It skips an entry that it cannot
// read consistently in maxAttempts tries.
func (l *Lane) eachEviction(slot uint32, found func(chain ref, version, from, to uint32)) {
	ring := l.evicted.ring
	for k := 0; k < len(ring); k += 2 {
		if lo(load(&ring[k])) != slot {
			continue
		}
		for range maxAttempts {
			clock := load(&l.drops.now)
			at, what := load(&ring[k+1]), load(&ring[k])
			if clock&1 != 0 || load(&l.drops.now) != clock {
				continue // the entry may be half written
			}
			if at != 0 && lo(what) == slot {
				from := uint32(what >> 48)
				found(ref(at), hi(at), from, from+uint32(uint16(what>>32)))
			}
			break
		}
	}
}

// purgeSlot deletes all entries with this slot number, in any group.
func (e *evictionLog) purgeSlot(slot uint32) {
	for k := 0; k < len(e.ring); k += 2 {
		if load(&e.ring[k+1]) != 0 && lo(load(&e.ring[k])) == slot {
			store(&e.ring[k+1], 0)
		}
	}
}
