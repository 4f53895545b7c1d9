package search

import (
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
)

// slowLongReads is an index in which a match of a long prompt takes a second.
type slowLongReads struct{ indexer.Index }

func (x slowLongReads) NewReader() indexer.Reader { return slowLongReader{x.Index.NewReader()} }

type slowLongReader struct{ indexer.Reader }

func (r slowLongReader) MatchSets(q indexer.Query, want indexer.Details, out *indexer.Sets) {
	if len(q.Locals) > testBlocks {
		time.Sleep(time.Second)
	}
	r.Reader.MatchSets(q, want, out)
}

func TestSmallReadsDoNotWaitForLongOnes(t *testing.T) {
	inBubble(t, func(t *testing.T) *rig {
		r := newThreeNodeRig(t, nil)
		for _, n := range r.nodes {
			n.s.deps.Index = slowLongReads{n.s.deps.Index}
		}
		long := r.pathQuery(0)
		long.Locals = slices.Concat(long.Locals, make([]uint64, 1_000_000/16))
		var wg sync.WaitGroup
		for i := range 50 {
			wg.Go(func() {
				x := r.nodes["c"].s.NewSearcher()
				defer x.Close()
				x.Begin(t.Context())
				x.rows(indexer.Read{Query: long})
			})
			time.Sleep(10 * time.Millisecond)
			got := r.query("c", i%6)
			r.check("beside long reads", i%6, got)
			if got.took > 0 {
				r.fail("a small read waited for %v", got.took)
			}
		}
		wg.Wait()
		return r
	})
}

// A hedge would put the long request in front of small ones on the other owner's connection too.
func TestLongReadIsNotHedgedWhileItIsSent(t *testing.T) {
	inBubble(t, func(t *testing.T) *rig {
		r := newThreeNodeRig(t, nil)
		for range 40 { // the hedge delay falls to 1 ms
			r.query("c", 0)
		}
		for _, n := range r.nodes {
			n.index.hold.Store(int64(3 * time.Millisecond))
		}
		s := r.nodes["c"].s
		x := s.NewSearcher()
		defer x.Close()
		for _, c := range []struct{ hashes, hedges int }{{1_000_000 / 16, 0}, {0, 1}} {
			q := r.pathQuery(0)
			q.Locals = slices.Concat(q.Locals, make([]uint64, c.hashes))
			x.Begin(t.Context())
			x.rows(indexer.Read{Query: q})
			if got := int(s.count.hedges.Load()); got != c.hedges {
				r.fail("%d hashes: %d hedges, want %d", len(q.Locals), got, c.hedges)
			}
		}
		return r
	})
}

// Such a read may have to index a wide fork first, which would hold up the peer's frames and heartbeats.
func TestSequenceReadIsNotServedOnTheConnection(t *testing.T) {
	inBubble(t, func(t *testing.T) *rig {
		r := newThreeNodeRig(t, nil)
		for _, sequence := range []bool{false, true} {
			var q readRequest
			q.setScore(&indexer.Read{Query: r.pathQuery(0), Sequence: sequence})
			if _, served := r.nodes["a"].s.serveQuickly("c", appendRequest(nil, &q)); served == sequence {
				r.fail("by sequence: %t, served at once: %t", sequence, served)
			}
		}
		return r
	})
}
