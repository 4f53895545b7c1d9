package tree

import (
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
)

// wideFork has one conversation per slot below a system prompt, at two forks.
type wideFork struct {
	t *testing.T
	l *Lane
	r *Reader
}

const wideForkSlots = 500

func newWideFork(t *testing.T) wideFork {
	l := openTest(t, LaneConfig{OnFault: func(_ indexer.Header, err error) { t.Error(err) }})
	f := wideFork{t, l, l.NewReader()}
	t.Cleanup(f.r.Close)
	for n := range uint64(wideForkSlots) {
		f.store(n)
	}
	return f
}

func (wideFork) path(conversation uint64) []uint64 {
	return slices.Concat(sequence(1, 8)[:8-4*(conversation%2)], sequence(100+conversation, 4))
}

// store replaces the oldest conversation.
func (f wideFork) store(conversation uint64) {
	s := sender{l: f.l, slot: indexer.Slot(conversation % wideForkSlots)}
	s.clear()
	s.store(0, 0, indexer.Parent{}, f.path(conversation))
}

func (f wideFork) finds(conversation uint64) bool {
	path := f.path(conversation)
	return slices.Equal(path, f.r.AppendPath(nil, indexer.SequenceQuery{Sequence: sequenceHashes(path)}))
}

func (f wideFork) require(conversation uint64) {
	f.t.Helper()
	if !f.finds(conversation) {
		f.t.Fatalf("conversation %d is not found", conversation)
	}
}

func (f wideFork) index() *childIndex {
	for _, x := range f.l.childIndexes.Range {
		return x.(*childIndex)
	}
	return nil
}

func TestChildIndexIsBuiltOnceAndFollowsTheLiveChildren(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newWideFork(t)
		f.require(2)
		built := f.index()
		for n := uint64(wideForkSlots); n < 20*wideForkSlots; n += 2 {
			f.store(n)
			f.store(n + 1) // at a fork that no query uses
			time.Sleep(time.Second)
			f.require(n - wideForkSlots + 2)
			if f.index() != built {
				t.Fatalf("the index was rebuilt at conversation %d", n)
			}
		}
		if n := len(built.children); n > 2*wideForkSlots {
			t.Errorf("%d entries for %d children", n, wideForkSlots)
		}
		time.Sleep(11 * time.Minute)
		if f.index() != nil {
			t.Error("an unused index is kept")
		}
	})
}

func TestChildIndexSurvivesTheWrapOfVersions(t *testing.T) {
	f := newWideFork(t)
	f.require(2)
	f.index().version += 1 << 30 // as if the lane had used three quarters of all versions since
	for n := range uint64(100) {
		f.store(wideForkSlots + n)
	}
	f.require(wideForkSlots)
}

func TestChildIndexLosesNoChildDuringWrites(t *testing.T) {
	const last = 60 * wideForkSlots
	f := newWideFork(t)
	var next atomic.Uint64
	next.Store(wideForkSlots)
	var lane sync.WaitGroup
	defer lane.Wait()
	lane.Go(func() {
		for n := next.Load(); n < last; n = next.Add(1) {
			f.store(n)
		}
	})
	for next.Load() < last {
		n := next.Load() - wideForkSlots/2
		if !f.finds(n) && next.Load() < n+wideForkSlots {
			t.Fatalf("conversation %d is not found", n)
		}
	}
}
