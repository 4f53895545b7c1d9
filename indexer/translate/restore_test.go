package translate

import (
	"testing"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/blockhash"
)

// A chain that arrives block by block takes several times the memory at its owners.
func TestRestoreWritesWholeStretches(t *testing.T) {
	const blocks, held = 300, 200
	var c Chain
	for i := range uint64(blocks) {
		c.Engines = append(c.Engines, 1000+i)
		c.Locals = append(c.Locals, 5000+i)
	}
	frameSize := func(write func(*Translator) Outcome) (size int) {
		tr := New(Config{Partition: func(uint64) indexer.PartitionID { return 0 }})
		tr.Begin(1)
		if out := write(tr); out.Stored != held {
			t.Errorf("%+v", out)
		}
		if err := tr.End(func(f indexer.Frame) error { size += len(f); return nil }); err != nil {
			t.Fatal(err)
		}
		return size
	}
	stored := frameSize(func(tr *Translator) Outcome {
		return tr.Store(Store{Tier: indexer.Host, Engines: c.Engines[:held], Content: blockhash.Content{Locals: c.Locals[:held]}})
	})
	asked := 0
	restored := frameSize(func(tr *Translator) Outcome {
		return tr.Restore(c, func(hash uint64) indexer.TierMask {
			asked++
			if hash == c.Engines[held] {
				return 0
			}
			return indexer.Host.Mask()
		})
	})
	if restored != stored || asked != held+1 {
		t.Errorf("a frame of %d for a store's %d, after %d questions", restored, stored, asked)
	}
}
