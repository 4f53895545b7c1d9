package translate

import (
	"testing"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/blockhash"
)

// A query can see the moment between the drop and the store of a moved block, so a plain reload must only claim.
func TestReloadFromTheHostMovesOnlyMisplacedBlocks(t *testing.T) {
	for first, moved := range map[uint64]int{10: 0, 11: 2} {
		tr := New(Config{TrustDevice: true, Partition: func(first uint64) indexer.PartitionID { return indexer.PartitionID(first % 2) }})
		tr.Begin(1)
		tr.Store(Store{Tier: indexer.Host, Engines: []uint64{1, 2, 3, 4}, Content: blockhash.Content{Locals: []uint64{10, 20, 30, 40}}, Count: CountNever})
		for _, s := range []Store{
			{Engines: []uint64{1, 2}, Content: blockhash.Content{Locals: []uint64{first, 20}}, Count: CountNever},
			{HasParent: true, Parent: 2, Engines: []uint64{3, 4}, Content: blockhash.Content{Locals: []uint64{30, 40}}, Count: CountNever},
		} {
			if out := tr.Store(s); out.Stored != moved || !tr.holdsAll(indexer.Device, s.Engines) || !tr.holdsAll(indexer.Host, s.Engines) {
				t.Errorf("first local hash %d, blocks %v: %+v", first, s.Engines, out)
			}
		}
	}
}

// holdsAll reports whether the tier holds all of the hashes.
func (t *Translator) holdsAll(tier indexer.Tier, engines []uint64) bool {
	for i := len(engines) - 1; i >= 0; i-- { // the last one is the most likely to be new
		if id := t.blocks.find(engines[i]); id == 0 || !t.blocks.tiers(id).Has(tier) {
			return false
		}
	}
	return true
}
