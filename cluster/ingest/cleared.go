package ingest

import (
	"cmp"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/cluster/ingest/internal/diagnose"
	"github.com/kvcluster/kvcluster/indexer"
)

// MaxClearedNames limits Cleared.Instances, so that a loss in a whole fleet does not inflate every response.
const MaxClearedNames = 16

// Cleared describes the ranks of one index group whose RankStatus.LastCleared is less than 10 minutes old.
// Their scores may be too low.
type Cleared struct {
	Group     indexer.GroupID
	Ranks     int
	Instances []string // the workers of those ranks, at most MaxClearedNames; read-only
}

// clearedRanks is a loop's record of recently cleared ranks. Other goroutines may only read summary.
type clearedRanks struct {
	ranks   map[*source]int // by source; no entry is 0
	posted  bool            // summarize has been posted and has not run yet
	summary atomic.Pointer[[]Cleared]
}

// AppendCleared appends each loop's recently cleared ranks, by group. It takes no lock, so every query can call it.
func (m *Manager) AppendCleared(dst []Cleared) []Cleared {
	for _, l := range m.loops {
		if list := l.cleared.summary.Load(); list != nil {
			dst = append(dst, *list...)
		}
	}
	return dst
}

// noteCleared records how many of a source's ranks were cleared recently. ranks is nil for a closed source.
func (l *loop) noteCleared(s *source, ranks []RankStatus, now time.Time) {
	c := &l.cleared
	n := 0
	for i := range ranks {
		if now.Sub(ranks[i].LastCleared) < diagnose.ReportedFor && l.sources[s.spec.ID] == s {
			n++
		}
	}
	if n == c.ranks[s] {
		return
	}
	c.ranks[s] = n
	if n == 0 {
		delete(c.ranks, s)
	}
	if !c.posted {
		c.posted = l.tl.Post(c.summarize) // once for all sources of a tick
	}
}

func (c *clearedRanks) summarize() {
	c.posted = false
	var groups []Cleared
	for _, s := range slices.SortedFunc(maps.Keys(c.ranks), func(a, b *source) int {
		return cmp.Or(cmp.Compare(a.group(), b.group()), cmp.Compare(a.spec.Instance, b.spec.Instance))
	}) {
		if len(groups) == 0 || groups[len(groups)-1].Group != s.group() {
			groups = append(groups, Cleared{Group: s.group()})
		}
		g := &groups[len(groups)-1]
		g.Ranks += c.ranks[s]
		if len(g.Instances) < MaxClearedNames && !slices.Contains(g.Instances, s.spec.Instance) {
			g.Instances = append(g.Instances, s.spec.Instance)
		}
	}
	c.summary.Store(&groups)
}
