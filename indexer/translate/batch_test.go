package translate

import (
	"math/rand/v2"
	"slices"
	"testing"
)

// Every kernel's enter and take must agree with a plain map. The test covers tables so full that many entries
// spill, tags so short that most candidates are false, and batches with repeated or already mapped keys.
func TestBatchesAgreeWithMap(t *testing.T) {
	for _, k := range allKernels() {
		for seed := range uint64(60) {
			rng := rand.New(rand.NewPCG(seed, 7))
			sc := NewScratch()
			sc.kernel, sc.minIDBits = k.kernel, []int{0, 24, maxIDBits}[seed%3]
			var m blockMap
			m.init(nil, sc)
			m.churned = seed%2 == 0 // tables that may be overfull
			want := map[uint64]uint32{}
			var held []uint64
			for range 60 {
				// The small range makes keys repeat.
				keys := make([]uint64, 1+rng.IntN(200))
				for i := range keys {
					keys[i] = rng.Uint64N(40_000) * tagMul
				}
				if rng.IntN(3) > 0 { // most batches have new keys only
					slices.Sort(keys)
					keys = slices.Compact(keys)
					keys = slices.DeleteFunc(keys, func(k uint64) bool { return want[k] != 0 })
					rng.Shuffle(len(keys), func(i, j int) { keys[i], keys[j] = keys[j], keys[i] })
				}
				m.reserve(len(keys))
				m.reserveUnits(len(keys)/4 + 1)
				blocks := make([]probe, len(keys))
				fresh := map[uint64]bool{}
				clash := false
				var units []uint32
				for i, key := range keys {
					if i%4 == 0 {
						units = append(units, m.allocUnit())
						m.unit(units[i/4])[0] = 0
					}
					u := units[i/4]
					m.unit(u)[1+i%4] = key
					m.unit(u)[0] |= 1 << (maskShift + i%4)
					blocks[i].id = u<<2 | uint32(i%4)
					clash = clash || fresh[key] || want[key] != 0
					fresh[key] = true
				}
				if ok := m.enter(keys, blocks); ok == clash {
					t.Fatalf("%s, seed %d: %d keys entered: %v, clash: %v", k.name, seed, len(keys), ok, clash)
				}
				if clash {
					for _, u := range units {
						m.unit(u)[0] = 0
						m.freeUnit(u)
					}
				} else {
					for i, key := range keys {
						want[key] = blocks[i].id
						held = append(held, key)
					}
				}
				rng.Shuffle(len(held), func(i, j int) { held[i], held[j] = held[j], held[i] })
				n := min(len(held), rng.IntN(200))
				gone := append(held[len(held)-n:len(held):len(held)], held[len(held)-n/8:]...) // some twice
				held = held[:len(held)-n]
				gone = append(gone, rng.Uint64(), rng.Uint64())
				taken := make([]probe, len(gone))
				m.take(gone, taken)
				got := map[uint64]uint32{}
				for i, key := range gone {
					if id := taken[i].id; id != 0 && got[key] != 0 {
						t.Fatalf("%s, seed %d: key %#x was taken twice", k.name, seed, key)
					} else if id != 0 {
						got[key] = id
					}
				}
				for _, key := range gone {
					if got[key] != want[key] {
						t.Fatalf("%s, seed %d: key %#x was block %d, want %d", k.name, seed, key, got[key], want[key])
					}
				}
				for key, id := range got {
					m.clearTierBits(id>>2, 1<<(id&3), 0)
					if m.liveBits(id>>2) == 0 {
						m.freeUnit(id >> 2)
					}
					delete(want, key)
				}
				if m.count != len(want) {
					t.Fatalf("%s, seed %d: %d entries, want %d", k.name, seed, m.count, len(want))
				}
				if err := m.auditTable(); err != nil {
					t.Fatalf("%s, seed %d: %v", k.name, seed, err)
				}
				for key, id := range want {
					if got := m.find(key); got != id {
						t.Fatalf("%s, seed %d: key %#x is block %d, want %d", k.name, seed, key, got, id)
					}
				}
			}
		}
	}
}

// Every kernel must give the portable results in a table that fills up completely, with keys that share few home
// buckets and tags. Their entries spill around the end of the table.
func TestBatchesInAFullTable(t *testing.T) {
	for seed := range uint64(100) {
		want := playFullTable(t, seed, kernelGo)
		for _, k := range allKernels()[1:] {
			if !slices.Equal(playFullTable(t, seed, k.kernel), want) {
				t.Fatalf("%s, seed %d: the results differ from the portable ones", k.name, seed)
			}
		}
	}
}

// playFullTable enters and takes random batches, and returns the results.
func playFullTable(t *testing.T, seed uint64, k kernel) (results []uint32) {
	rng := rand.New(rand.NewPCG(seed, 11))
	var m blockMap
	m.init(nil, NewScratch())
	m.scratch.kernel = k
	m.mul = 1
	m.newTable(minTable+seed%20, []int{12, maxIDBits}[seed%2])
	capacity := int(m.buckets) * bucketSlots
	m.reserveUnits(2 * capacity)
	homes := 1 + rng.Uint64N(m.buckets)
	pool := make([]uint64, 2*capacity)
	for i := range pool {
		pool[i] = unfold(^rng.Uint64N(^uint64(0) / m.buckets * homes))
	}
	pick := func() uint64 { return pool[rng.IntN(len(pool))] }
	for range 150 {
		var keys []uint64
		mayClash := rng.IntN(4) == 0
		for n := min(1+rng.IntN(40), capacity-m.count); len(keys) < n; {
			if key := pick(); mayClash || m.find(key) == 0 && !slices.Contains(keys, key) {
				keys = append(keys, key)
			}
		}
		blocks := make([]probe, len(keys))
		for i, key := range keys {
			u := m.allocUnit()
			m.unit(u)[1+i%4] = key
			blocks[i].id = u<<2 | uint32(i%4)
		}
		if !m.enter(keys, blocks) {
			for _, p := range blocks {
				m.freeUnit(p.id >> 2)
			}
		}
		results = append(results, uint32(m.count))

		keys = []uint64{0}
		for range rng.IntN(12) {
			keys = append(keys, pick(), keys[rng.IntN(len(keys))])
		}
		blocks = make([]probe, len(keys))
		m.take(keys, blocks)
		at := len(results)
		for i, p := range blocks {
			if p.id != 0 {
				if m.key(p.id) != keys[i] {
					t.Fatalf("kernel %d, seed %d: key %#x took the block of %#x", k, seed, keys[i], m.key(p.id))
				}
				m.freeUnit(p.id >> 2)
				results = append(results, p.id)
			}
		}
		slices.Sort(results[at:]) // either occurrence of a key may get its block
		if err := m.auditTable(); err != nil {
			t.Fatalf("kernel %d, seed %d: %v", k, seed, err)
		}
	}
	return results
}
