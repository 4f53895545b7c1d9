package tree_test

import (
	"path"
	"testing"

	"github.com/kvcluster/kvcluster/chaos/testtier"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/indextest"
	"github.com/kvcluster/kvcluster/indexer/tree"
)

func open(t *testing.T) indexer.Index {
	x, err := tree.Open(tree.Config{Lanes: 2})
	if err != nil {
		t.Fatal(err)
	}
	return x
}

func TestContract(t *testing.T) {
	indextest.Run(t, func(t *testing.T) indexer.Index {
		// chaos/differential runs one seed of the random streams in the quick tier.
		if group := path.Base(path.Dir(t.Name())); group == "random" || group == "size" {
			testtier.System.Require(t)
		}
		return open(t)
	})
}

// With one lane the contract also checks the exact number of distinct blocks.
func TestContractOneLane(t *testing.T) {
	testtier.System.Require(t)
	indextest.Run(t, func(t *testing.T) indexer.Index {
		x, err := tree.Open(tree.Config{Lanes: 1})
		if err != nil {
			t.Fatal(err)
		}
		return x
	})
}
