package reference_test

import (
	"testing"

	"github.com/kvcluster/kvcluster/chaos/testtier"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/indextest"
	"github.com/kvcluster/kvcluster/indexer/reference"
)

func open(*testing.T) indexer.Index { return reference.New(reference.Config{}) }

func TestContract(t *testing.T) {
	testtier.System.Require(t)
	indextest.Run(t, open)
}

var seeds = testtier.System.SizeFlag("reference.seeds", 1, 4, "seeds of random frame streams in each mix")

func TestDifferential(t *testing.T) { indextest.Differential(t, open, 1000, seeds(), 400) }
