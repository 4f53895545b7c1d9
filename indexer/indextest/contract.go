// Package indextest is the test suite that every indexer.Index must pass.
//
//	func TestContract(t *testing.T) {
//		indextest.Run(t, func(t *testing.T) indexer.Index { return tree.New(...) })
//	}
//
// The suite uses only the index's interface. Fixed scenarios state their expected values. Random frame
// streams are checked against a set-based model, which shares no code with any index and is itself compared
// with indexer/reference. Each test opens its own index, and only the race tests use several goroutines.
//
// # What it covers
//
//	held.go        scores: holes, re-stored blocks, forks, known bugs of other indexes
//	tiers.go       tier walks, claims and clears of one tier
//	names.go       aliases, extensions, dead parents, unknown names, closed replicas
//	isolation.go   groups, partitions, anchors, slots
//	size.go        the longest runs, many holders
//	dump.go        dumps, and restoring an index from them
//	lifecycle.go   flush, purge, statistics, memory, close
//	evicted.go     evictions reported by Explain
//	exits.go       depths and exits of paths, during the random streams
//	race.go        queries during writes
//	raceorder.go   clears, dumps and purges during queries and writes
//	random.go      random streams against the model, shrunk when they fail
//
// # What it does not cover
//
// The suite does not measure speed. Apart from unknown names and malformed frames, it sends only what a
// correct stream can contain. For example, an index need not detect a claim of a tier that the name already
// has.
package indextest

import (
	"testing"

	"github.com/kvcluster/kvcluster/indexer"
)

// Open returns a new, empty index. The suite closes it.
type Open func(t *testing.T) indexer.Index

// Run runs the whole suite.
func Run(t *testing.T, open func(t *testing.T) indexer.Index) {
	for _, group := range []struct {
		name  string
		tests []test
	}{
		{"held", heldTests()},
		{"tiers", tierTests()},
		{"names", nameTests()},
		{"isolation", isolationTests()},
		{"size", sizeTests()},
		{"dump", dumpTests()},
		{"lifecycle", lifecycleTests()},
		{"race", raceTests()},
		{"random", randomTests()},
	} {
		t.Run(group.name, func(t *testing.T) {
			for _, c := range group.tests {
				t.Run(c.name, func(t *testing.T) { c.run(t, open) })
			}
		})
	}
}

type test struct {
	name string
	run  func(t *testing.T, open Open)
}

// withHarness returns a test that runs the function on a new harness.
func withHarness(name string, run func(b *harness)) test {
	return test{name, func(t *testing.T, open Open) {
		b := newHarness(t, open)
		defer b.close()
		run(b)
	}}
}
