package stream

import (
	"cmp"
	"maps"
	"slices"
	"sync/atomic"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// Before protocol 15 the catalog cannot carry doubts. The members then send each other those of their own slots.

// MaxClearedNames limits Cleared.Workers, so that a loss in a whole fleet does not inflate every response.
const MaxClearedNames = 16

// Cleared describes the doubts of one index group that the catalog lacks. Release 1.1 knows only events_lost, and
// ignores the field Doubts. It is read-only.
type Cleared struct {
	Group   indexer.GroupID           `msgpack:"Group"`
	Ranks   int                       `msgpack:"Ranks"`            // with the doubt events_lost
	Workers []string                  `msgpack:"Instances"`        // the workers of those ranks, at most MaxClearedNames
	Doubts  map[string]catalog.Doubts `msgpack:"Doubts,omitempty"` // by worker
}

// sourceDoubts is a source's part of a Cleared.
type sourceDoubts struct {
	doubts    catalog.Doubts
	lostRanks int
}

// uncommittedDoubts is a loop's record of the doubts that the catalog lacks. Other goroutines may only read summary.
type uncommittedDoubts struct {
	sources map[*source]sourceDoubts // no entry is zero
	posted  bool                     // summarize has been posted and has not run yet
	summary atomic.Pointer[[]Cleared]
}

// AppendCleared appends each loop's uncommitted doubts, by group. It takes no lock, so every query can call it.
func (m *Manager) AppendCleared(dst []Cleared) []Cleared {
	for _, l := range m.loops {
		if list := l.uncommitted.summary.Load(); list != nil {
			dst = append(dst, *list...)
		}
	}
	return dst
}

// noteUncommitted records the doubts of a source's slots. slots is nil for a closed source. When the protocol
// rises, each doubt stays in the record until Raft has committed it.
func (l *loop) noteUncommitted(s *source, slots []*slot) {
	u := &l.uncommitted
	old, listed := u.sources[s]
	if !listed && l.m.deps.commitsDoubts() {
		return
	}
	var now sourceDoubts
	for i := 0; i < len(slots) && l.sources[s.spec.ID] == s; i++ {
		d := slots[i].doubts.wanted &^ slots[i].Reg.Reported
		now.doubts |= d
		if d&catalog.DoubtEventsLost != 0 {
			now.lostRanks++
		}
	}
	if now == old {
		return
	}
	u.sources[s] = now
	if now.doubts == 0 {
		delete(u.sources, s)
	}
	if !u.posted {
		u.posted = l.tl.Post(u.summarize) // once for all sources of a tick
	}
}

func (u *uncommittedDoubts) summarize() {
	u.posted = false
	var groups []Cleared
	for _, s := range slices.SortedFunc(maps.Keys(u.sources), func(a, b *source) int {
		return cmp.Or(cmp.Compare(a.group(), b.group()), cmp.Compare(a.spec.Worker, b.spec.Worker))
	}) {
		if len(groups) == 0 || groups[len(groups)-1].Group != s.group() {
			groups = append(groups, Cleared{Group: s.group(), Doubts: map[string]catalog.Doubts{}})
		}
		g := &groups[len(groups)-1]
		own := u.sources[s]
		g.Doubts[s.spec.Worker] |= own.doubts
		g.Ranks += own.lostRanks
		if own.lostRanks > 0 && len(g.Workers) < MaxClearedNames && !slices.Contains(g.Workers, s.spec.Worker) {
			g.Workers = append(g.Workers, s.spec.Worker)
		}
	}
	u.summary.Store(&groups)
}
