package differential

import (
	"testing"

	"github.com/kvcluster/kvcluster/chaos/testtier"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/indextest"
	"github.com/kvcluster/kvcluster/indexer/translate"
	"github.com/kvcluster/kvcluster/indexer/tree"
)

var frameSeeds = testtier.Long.SizeFlag("differential.frames", 1, 4, "seeds of random frame streams in each mix")

// trees returns the setup with the real translator and a tree index with the given number of lanes.
func trees(t *testing.T, lanes int) Setup { return treesOf(t, tree.Config{Lanes: lanes}) }

func treesOf(t *testing.T, cfg tree.Config) Setup {
	return Setup{
		Open: func() indexer.Index {
			x, err := tree.Open(cfg)
			if err != nil {
				t.Fatal(err)
			}
			return x
		},
		Translate:    func(c translate.Config) Translator { return translate.New(c) },
		Partitions:   uint32(3 * cfg.Lanes),
		OmitsEngines: cfg.OmitEngines,
	}
}

// The two tests split the seeds, because waiting for the lanes after every step is slow.
func TestTreeOneLane(t *testing.T) { compareSeeds(t, trees(t, 1), *firstSeed, (seeds()+1)/2) }
func TestTreeFourLanes(t *testing.T) {
	compareSeeds(t, trees(t, 4), *firstSeed+int64(seeds()+1)/2, (seeds()+1)/2)
}
func TestTreeWithoutEngineHashes(t *testing.T) {
	compareSeeds(t, treesOf(t, tree.Config{Lanes: 2, OmitEngines: true}), *firstSeed, (seeds()+1)/2)
}
func TestSoakTree(t *testing.T) {
	testtier.System.Require(t)
	soakAll(t, trees(t, 4))
}

func TestOpListTree(t *testing.T) { checkGeneratedOpList(t, trees(t, 2)) }

// Random frames without a translator cover aliases, forks at any offset, anchors and faults.
func TestFrameStreamsTree(t *testing.T) {
	s := trees(t, 2)
	indextest.Differential(t, func(*testing.T) indexer.Index { return s.Open() }, 3000, frameSeeds(), 300)
}

func TestKnownFaultsTree(t *testing.T) {
	knownFaultsAll(t, trees(t, 1))
}
