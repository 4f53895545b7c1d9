package sim

import (
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/kvcluster/kvcluster/cluster/search"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// staleness is the highest age of an unmarked score during planned maintenance (docs/guarantees.md).
const staleness = 250 * time.Millisecond

// pausedStream is a handover in a step that may stop its stream.
type pausedStream struct {
	instance string
	handover uint64
}

// pauses records since when the views of one process have shown each paused stream.
type pauses struct {
	mu    sync.Mutex
	since map[pausedStream]time.Time
}

func (p *pauses) note(v *state.View) {
	p.mu.Lock()
	defer p.mu.Unlock()
	before := p.since
	p.since = map[pausedStream]time.Time{}
	for _, id := range v.Handovers() {
		s, _ := v.Catalog.Source(id)
		h := v.Assignment(id).Handover
		if h.Step == state.HandoverOffer || s.Ranks[0].Condition != catalog.Current { // the worker may not be credited
			continue
		}
		if s.Group.Key != groupKey { // a guest's pause marks only its own model
			continue
		}
		key := pausedStream{s.Worker, h.ID}
		if p.since[key] = before[key]; before[key].IsZero() {
			p.since[key] = time.Now()
		}
	}
}

// overdue returns a stream that is paused now and had been for longer than staleness at a given time.
func (p *pauses) overdue(at time.Time) (instance string, paused time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for key, since := range p.since {
		if at.Sub(since) > staleness {
			return key.instance, at.Sub(since)
		}
	}
	return "", 0
}

// checkMarks requires a mark during a slow handover. A node that is ready during planned maintenance may
// have no other mark.
func (w *world) checkMarks(p *process, a response, began time.Time, ready bool) {
	if !a.Partial && !a.Stale {
		if instance, paused := p.pauses.overdue(began); instance != "" {
			w.fail("%s answered without a mark, although a handover had paused engine %s for %v", a.at, instance, paused)
		}
		return
	}
	other := func(reason string) bool { return !strings.HasSuffix(reason, search.SlowHandover) }
	switch {
	case !ready:
	case a.Stale || slices.ContainsFunc(a.Missing, other):
		w.fail("%s was ready and marked an answer during planned maintenance: stale %t, missing %v", a.at, a.Stale, a.Missing)
	default:
		w.tally.handover.Add(1)
	}
}
