package stream

import (
	"cmp"
	"slices"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/cluster/internal/admission"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/transport"
)

// Cause is the likely reason why streams are behind.
type Cause string

// The causes.
const (
	CPU     Cause = "cpu"     // events wait in this node's sockets
	Network Cause = "network" // events wait in the network, or at a publisher that cannot send them
)

// Behind describes the streams of one index group whose events are read late.
type Behind struct {
	Group indexer.GroupID
	// Streams is the number of late streams, and Worker is the worker that is furthest behind. Streams is 0
	// if a whole loop is stalled; any group may then be affected.
	Streams int
	Worker  string
	Since   time.Time // no unread event is older
	Cause   Cause
	Paused  int // how many of the streams admission has paused, so that the others stay current
	// Workers has the late workers, if all other workers of this node are known to be current. Otherwise it is empty.
	Workers admission.WorkerSet
}

// AppendBehind appends the streams that have unread events older than transport.LateAfter in their sockets,
// or older than admission.MarkFrom anywhere. It takes no lock while the loops keep up, so every query can call it.
func (m *Manager) AppendBehind(dst []Behind, now time.Time) []Behind {
	for _, l := range m.loops {
		if list := l.lagging.Load(); list != nil {
			dst = append(dst, *list...)
		}
		// A loop publishes its late streams before Unreported returns to 0, so reading in this order misses none.
		if age := l.tl.Unreported(now); age > 0 {
			dst = append(dst, Behind{Since: now.Add(-age), Cause: CPU})
		}
		if list := l.behind.Load(); list != nil {
			dst = append(dst, *list...)
		}
	}
	return dst
}

// BehindChanged returns a channel that receives a value when a group or worker falls behind or catches up. Only one
// goroutine may receive from it.
func (m *Manager) BehindChanged() <-chan struct{} { return m.behindChanged }

// noteBacklog receives the connections whose sockets have old, unread input. It groups them by index group, and
// publishes the result for AppendBehind.
func (l *loop) noteBacklog(late []transport.Backlog) {
	var groups behindGroups
	unread := false
	add := func(s *source, since time.Time) {
		if len(s.streams) == 0 || !s.streams[0].flow.Waits() { // publishLagging reports a stream that admission holds back
			groups.add(s, since, CPU, false)
			unread = true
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
	l.cfg.Admission.Observe(admission.Sample{Unread: unread})
	l.publishBehind(&l.behind, groups)
}

// publishLagging publishes, for AppendBehind, the watched streams that are too far behind their engines. Their backlog
// may be in the network or at the publisher, where noteBacklog cannot see it.
func (l *loop) publishLagging(now time.Time, late []lateFlow) {
	var groups behindGroups
	p := l.cfg.Admission.Pressure()
	workers := map[indexer.GroupID][]string{}
	for _, x := range late {
		s := x.Owner.(*stream).src
		groups.add(s, now.Add(-x.Lag), cmp.Or(Cause(p.Cause), Network), x.Paused)
		workers[s.group()] = append(workers[s.group()], s.spec.Worker)
	}
	for i := 0; i < len(groups) && p.Level < admission.Full; i++ { // on a full node, any stream may be next
		groups[i].Workers = admission.NewWorkerSet(workers[groups[i].Group])
	}
	if old := l.lagging.Load(); len(groups) > 0 || old != nil && len(*old) > 0 {
		l.publishBehind(&l.lagging, groups)
	}
}

// behindGroups sums late streams by index group and cause.
type behindGroups []Behind

func (g *behindGroups) add(s *source, since time.Time, cause Cause, paused bool) {
	if s.loop.sources[s.spec.ID] != s { // the source is on standby for a handover, and writes nothing yet
		return
	}
	i := slices.IndexFunc(*g, func(b Behind) bool { return b.Group == s.group() && b.Cause == cause })
	if i < 0 {
		i = len(*g)
		*g = append(*g, Behind{Group: s.group(), Cause: cause})
	}
	b := &(*g)[i]
	b.Streams++
	if b.Streams == 1 || since.Before(b.Since) {
		b.Worker = s.spec.Worker
		b.Since = since
	}
	if paused {
		b.Paused++
	}
}

// publishBehind stores a new list of late groups, and signals BehindChanged if other groups or workers are late than
// before.
func (l *loop) publishBehind(to *atomic.Pointer[[]Behind], groups []Behind) {
	slices.SortFunc(groups, func(a, b Behind) int { return int(a.Group) - int(b.Group) })
	old := to.Swap(&groups)
	if old == nil || !slices.EqualFunc(*old, groups, func(a, b Behind) bool { return a.Group == b.Group && a.Workers == b.Workers }) {
		select {
		case l.m.behindChanged <- struct{}{}:
		default:
		}
	}
}
