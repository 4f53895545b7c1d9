package indexer_test

import (
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/reference"
)

// holding gives a slot's blocks as one line per tier, with x where the tier has the block. Below HybridAnchor, the last
// two lines are the checkpoints.
type holding struct {
	slot   indexer.Slot
	anchor uint64
	tiers  [indexer.NumTiers]string
}

var testPath = []uint64{1, 2, 3, 4, 5, 6, 7, 8}

func readerOf(t *testing.T, holdings []holding) indexer.Reader {
	x := reference.New(reference.Config{})
	w := x.NewWriter()
	for run, h := range holdings {
		var b indexer.FrameBuilder
		b.Reset(indexer.Header{Slot: h.slot})
		locals, engines := b.Store(indexer.Device, indexer.Run(run), 0, indexer.Parent{Anchor: h.anchor}, len(testPath))
		copy(locals, testPath)
		copy(engines, testPath)
		for i := range testPath {
			block := indexer.MakeRange(indexer.Run(run), i, 1)
			held := func(tier indexer.Tier) bool { return i < len(h.tiers[tier]) && h.tiers[tier][i] == 'x' }
			for tier := indexer.Host; tier < indexer.NumTiers; tier++ {
				if held(tier) {
					b.Claim(tier, block)
				}
			}
			if !held(indexer.Device) {
				b.Drop(indexer.Device, block)
			}
		}
		if err := w.Write(b.Frame()); err != nil {
			t.Fatal(err)
		}
	}
	return x.NewReader()
}

func TestScorer(t *testing.T) {
	type (
		lines  = [indexer.NumTiers]string
		depths = [indexer.NumTiers]uint32
		rows   = []reference.Row
		tiers  = []reference.TierRow
		slots  = []indexer.Slot
	)
	const hybrid = indexer.HybridAnchor
	mixed := func(length, device, host uint32) []reference.PrefixRow {
		return []reference.PrefixRow{{Prefix: indexer.Prefix{Length: length, Device: device, Host: host}}}
	}
	for name, c := range map[string]struct {
		holdings []holding
		read     indexer.Read
		want     reference.Result
	}{
		"a host copy shows only in the own prefixes": {
			[]holding{{0, 0, lines{"xxxx"}}, {1, 0, lines{"xxxx", "xxx"}}},
			indexer.Read{Details: indexer.OwnPrefixes},
			reference.Result{Scores: reference.Scores{Rows: rows{{Slot: 0, Depth: 4}, {Slot: 1, Depth: 4}}}, Own: tiers{{Slot: 1, Depth: depths{4, 3}}}},
		},
		"lower tiers count whole chunks": {
			[]holding{{0, 0, lines{"x", "xxxxxxxx"}}},
			indexer.Read{Traits: indexer.Traits{Chunk: 3}, Details: indexer.AllDetails},
			reference.Result{
				Scores: reference.Scores{Rows: rows{{Slot: 0, Depth: 1}}, Tiers: tiers{{Slot: 0, Depth: depths{1, 6, 6, 6}}}},
				Own:    tiers{{Slot: 0, Depth: depths{1, 6}}}, Mixed: mixed(6, 1, 6), Open: slots{0, 0, 0},
			},
		},
		"a load below the minimum is no hit": {
			[]holding{{0, 0, lines{"xxx", "xxxx"}}, {1, hybrid, lines{"xxx", "xxxx", "..x", "...x"}}},
			indexer.Read{Traits: indexer.Traits{Hybrid: true, Chunk: 2, MinLoad: 2}},
			reference.Result{Scores: reference.Scores{Rows: rows{{Slot: 0, Depth: 3}, {Slot: 1, Depth: 3}}}},
		},
		"a hybrid slot without a checkpoint has only a full-attention prefix": {
			[]holding{{0, hybrid, lines{"xxxxxxxx"}}},
			indexer.Read{Traits: indexer.Traits{Hybrid: true}, Details: indexer.OwnPrefixes},
			reference.Result{Own: tiers{{Slot: 0, Depth: depths{8}}}, Open: slots{0}},
		},
		"a host checkpoint is not rounded to a chunk": {
			[]holding{{0, hybrid, lines{"xxx", "..xxxx", ".x", "....x"}}},
			indexer.Read{Traits: indexer.Traits{Hybrid: true, Chunk: 2}, Details: indexer.MixedPrefixes},
			reference.Result{Scores: reference.Scores{Rows: rows{{Slot: 0, Depth: 2}}, Tiers: tiers{{Slot: 0, Depth: depths{2, 5, 5, 5}}}}, Mixed: mixed(5, 2, 3)},
		},
		"a slot in both trees has one row": {
			[]holding{{0, 0, lines{"xx", "xxxxx"}}, {0, hybrid, lines{"xxxx", "", "..x"}}},
			indexer.Read{Traits: indexer.Traits{Hybrid: true}, Details: indexer.OwnPrefixes},
			reference.Result{Scores: reference.Scores{Rows: rows{{Slot: 0, Depth: 3}}, Tiers: tiers{{Slot: 0, Depth: depths{3, 5, 5, 5}}}}, Own: tiers{{Slot: 0, Depth: depths{4, 5}}}},
		},
		"top k ranks final scores, and keeps the others open": {
			[]holding{{0, hybrid, lines{"xxxxxxxx", "", "x"}}, {1, hybrid, lines{"xxx", "", ".x"}}},
			indexer.Read{Traits: indexer.Traits{Hybrid: true}, Details: indexer.OwnPrefixes, Selection: indexer.Selection{TopK: 1}},
			reference.Result{Scores: reference.Scores{Rows: rows{{Slot: 1, Depth: 2}}}, Own: tiers{{Slot: 1, Depth: depths{3}}}, Open: slots{0}},
		},
		"candidates limit every table": {
			[]holding{{0, hybrid, lines{"xxxxxxxx"}}, {1, hybrid, lines{"xxx"}}, {2, hybrid, lines{"xx"}}},
			indexer.Read{Traits: indexer.Traits{Hybrid: true}, Details: indexer.OwnPrefixes, Selection: indexer.Selection{Slots: slots{1, 2}, Except: slots{2}}},
			reference.Result{Own: tiers{{Slot: 1, Depth: depths{3}}}},
		},
	} {
		c.read.Locals = testPath
		c.want.Details = c.read.Details
		var sets indexer.Sets
		new(indexer.Scorer).ScoreSets(readerOf(t, c.holdings), &c.read, &sets)
		got := reference.Expand(&sets)
		if d := cmp.Diff(c.want, got, cmpopts.EquateEmpty(), cmpopts.SortSlices(func(a, b reference.Row) bool { return a.Slot < b.Slot })); d != "" {
			t.Errorf("%s (-want +got):\n%s", name, d)
		}
	}
}
