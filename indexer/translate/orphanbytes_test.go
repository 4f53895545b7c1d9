package translate

import (
	"runtime"
	"slices"
	"testing"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/blockhash"
)

// heap returns the size of the Go heap after a garbage collection.
func heap() int64 {
	runtime.GC()
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return int64(m.HeapAlloc)
}

// orphanEvent returns a store of n blocks whose parent is never stored.
func orphanEvent(event, n, blockSize int) Store {
	s := Store{HasParent: true, Parent: uint64(event+1) << 40, Content: blockhash.Content{Tokens: make([]uint32, n*blockSize), BlockSize: blockSize, Window: blockSize}}
	for i := range n {
		s.Engines = append(s.Engines, s.Parent+uint64(i)+1)
	}
	return s
}

// For every kind of content, the pool's byte count must cover the growth of the heap.
func TestOrphanBytesCoverTheHeap(t *testing.T) {
	items := orphanEvent(0, 1, 16)
	items.Content.Multimodal = slices.Repeat([]blockhash.Item{{Hash: 7}}, 10_000)
	salted := orphanEvent(0, 1, 16)
	salted.Salt = string(make([]byte, 100_000))
	for name, c := range map[string]struct {
		events int
		like   Store
	}{
		"small blocks, one an event": {60_000, orphanEvent(0, 1, 1)},
		"small blocks, many":         {10, orphanEvent(0, 6000, 1)},
		"large blocks":               {100, orphanEvent(0, 100, 1024)},
		"local hashes": {1000, Store{
			HasParent: true, Engines: make([]uint64, 50), Content: blockhash.Content{Locals: make([]uint64, 50)},
		}},
		"multimodal items": {100, items},
		"long salts":       {100, salted},
	} {
		t.Run(name, func(t *testing.T) {
			tr := New(Config{Partition: one, BlockSize: c.like.Content.BlockSize, OrphanHeadroom: NewHeadroom(1<<40, nil)})
			tr.Begin(8)
			before := heap()
			var hashes []uint64
			for i := range c.events {
				s := c.like
				s.Parent = uint64(i+1) << 40
				s.Engines = slices.Clone(s.Engines)
				for j := range s.Engines {
					s.Engines[j] = s.Parent + uint64(j) + 1
				}
				s.Salt = string([]byte(s.Salt)) // as decoded
				if out := tr.Store(s); out.Orphaned != len(s.Engines) {
					t.Fatalf("%+v", out)
				}
				if i > 0 {
					hashes = append(hashes, s.Engines...)
				}
			}
			hashes = slices.Clip(hashes)
			grown, counted := heap()-before-int64(cap(hashes))*8, int64(tr.Stats().OrphanBytes)
			if counted < grown*9/10 || counted > 4*grown+100_000 {
				t.Errorf("%d bytes are counted, the heap grew by %d", counted, grown)
			}
			// Removing all orphans but the first must release their memory, including that of the maps.
			tr.Remove(indexer.Device, hashes)
			left, counted := heap()-before-int64(cap(hashes))*8, int64(tr.Stats().OrphanBytes)
			if left > grown/2 || counted < left*9/10-100_000 {
				t.Errorf("%d bytes are left of %d, %d counted", left, grown, counted)
			}
			runtime.KeepAlive(hashes)
			must(t, tr)
			tr.Close()
			if used := tr.cfg.OrphanHeadroom.Used(); used != 0 {
				t.Errorf("%d bytes are still charged after the end", used)
			}
		})
	}
}

// All ranks of one worker together must stay within the worker's budget, without evicting the orphans of other
// workers. All workers together must stay within the budget of the process.
func TestOrphanRoom(t *testing.T) {
	const worker, all = 4 << 20, 10 << 20
	const small = 200_000 // slack for maps that are too small to shrink
	process := NewHeadroom(all, nil)
	flood := func(budget *Headroom, ranks int) (trs []*Translator, lost int) {
		for range ranks {
			tr := New(Config{Partition: one, BlockSize: 256, OrphanHeadroom: budget})
			t.Cleanup(tr.Close)
			tr.Begin(8)
			for i := range 100 {
				lost += tr.Store(orphanEvent(i, 100, 256)).OrphansLost
				if budget.Used() > worker+small || process.Used() > all+small {
					t.Fatalf("%d bytes of a worker, %d of all", budget.Used(), process.Used())
				}
			}
			must(t, tr)
			trs = append(trs, tr)
		}
		return trs, lost
	}
	good := New(Config{Partition: one, BlockSize: 256, OrphanHeadroom: NewHeadroom(worker, process)})
	defer good.Close()
	good.Begin(8)
	good.Store(orphanEvent(0, 100, 256))
	_, lost := flood(NewHeadroom(worker, process), 5)
	if used := process.Used(); lost == 0 || used > worker+small {
		t.Errorf("a bad worker lost %d blocks, %d bytes in all", lost, used)
	}
	if out := good.Store(orphanEvent(1, 100, 256)); out.OrphansLost != 0 || good.Stats().Orphans != 200 {
		t.Errorf("its neighbour: %+v, %d wait", out, good.Stats().Orphans)
	}
	must(t, good)
	for range 3 {
		flood(NewHeadroom(worker, process), 2)
	}
}
