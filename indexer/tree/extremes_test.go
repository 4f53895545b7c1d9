//go:build !race

package tree_test

import (
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/testtier"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/indextest"
	"github.com/kvcluster/kvcluster/indexer/tree"
)

// These tests are excluded from race builds. A reader whose pin was revoked reads reused memory, detects that,
// and discards the result. That is an intentional data race, which the detector would report.

func extreme(t *testing.T) indexer.Index {
	x, err := tree.Open(tree.Config{Lanes: 3, RingWords: 64, LimboLimit: 1, Reserve: 256 << 20})
	if err != nil {
		t.Fatal(err)
	}
	return x
}

// TestContractAtTheExtremes runs the contract with rings too small for most frames, and with a limbo limit that
// revokes every pin that delays reclamation.
func TestContractAtTheExtremes(t *testing.T) {
	testtier.System.Require(t)
	indextest.Run(t, extreme)
}

func TestSoakAtTheExtremes(t *testing.T) {
	testtier.System.Require(t)
	indextest.Race(t, extreme, 3*time.Second)
}
