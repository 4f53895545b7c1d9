package ingest

import (
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/transport"
)

// Behind describes the streams of one index group whose events are read late.
type Behind struct {
	Group indexer.GroupID
	// Streams is the number of late streams, and Instance is the worker that is furthest behind. Streams is 0
	// if a whole loop is stalled; any group may then be affected.
	Streams  int
	Instance string
	Since    time.Time // no unread event arrived earlier
}

// AppendBehind appends the streams that have unread events older than transport.LateAfter. It takes
// no lock while the loops keep up, so every query can call it.
func (m *Manager) AppendBehind(dst []Behind, now time.Time) []Behind {
	for _, l := range m.loops {
		if l.backlogs == nil {
			continue
		}
		// A loop publishes its late streams before Unreported returns to 0, so reading in this order misses none.
		if age := l.backlogs.Unreported(now); age > 0 {
			dst = append(dst, Behind{Since: now.Add(-age)})
		}
		if list := l.behind.Load(); list != nil {
			dst = append(dst, *list...)
		}
	}
	return dst
}

// BehindChanged returns a channel that receives a value when a group falls behind or catches up. Only one
// goroutine may receive from it.
func (m *Manager) BehindChanged() <-chan struct{} { return m.behindChanged }

// noteBacklog groups the transport's late connections by index group and publishes the result.
func (l *loop) noteBacklog(late []transport.Backlog) {
	var groups []Behind
	add := func(s *source, since time.Time) {
		if l.sources[s.spec.ID] != s { // on standby for a handover: it writes nothing yet
			return
		}
		i := slices.IndexFunc(groups, func(b Behind) bool { return b.Group == s.group() })
		if i < 0 {
			i, groups = len(groups), append(groups, Behind{Group: s.group()})
		}
		b := &groups[i]
		if b.Streams++; b.Streams == 1 || since.Before(b.Since) {
			b.Instance, b.Since = s.spec.Instance, since
		}
	}
	pushed := map[*bound]time.Time{} // a late connection may belong to any source of its socket
	for _, x := range late {
		switch h := x.Handler.(type) {
		case subscriber:
			add(h.s, x.Since)
		case *bound:
			if since, ok := pushed[h]; !ok || x.Since.Before(since) {
				pushed[h] = x.Since
			}
		}
	}
	for b, since := range pushed {
		for _, s := range b.sources {
			add(s, since)
		}
	}
	slices.SortFunc(groups, func(a, b Behind) int { return int(a.Group) - int(b.Group) })
	old := l.behind.Swap(&groups)
	if old == nil || !slices.EqualFunc(*old, groups, func(a, b Behind) bool { return a.Group == b.Group }) {
		select {
		case l.m.behindChanged <- struct{}{}:
		default:
		}
	}
}
