package sim

import (
	"fmt"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/cluster/state"
)

// What is judged of the reader of an engine: that it acknowledges nothing too early, and that it
// waits for nobody.

// readerOf returns who reads an engine, and when it was seen to take it over; zero = it did not.
func (w *world) readerOf(v *state.View, e *engine) (name string, handed time.Time) {
	for _, s := range v.Catalog.Sources() {
		if s.Instance == e.id {
			return v.Assignments[s.ID].Node, w.handed[s.ID]
		}
	}
	return "", time.Time{}
}

// named returns a node that is up, or nil.
func (w *world) named(name string) *node {
	return pick(w.which(func(n *node) bool { return n.name == name && n.up() }), 0)
}

// believe takes a reader at its word: answers are judged from the batch on that it calls
// acknowledged (invariant I5). Markers must have shown before that its life is that of the engine's
// present run, since every run has the same numbers.
func (w *world) believe(v *state.View, e *engine) {
	name, _ := w.readerOf(v, e)
	n, known := w.named(name), e.acked()
	if n == nil || known.life == 0 || known.state < e.origin(e.last()) || n.member.Node().View().Index != w.latest.view().Index {
		return
	}
	r, _, err := n.member.Node().Ingest().RankStatus(e.id, 0)
	switch {
	case err != nil || r.Life != known.life || !r.HasAcknowledged:
	case r.Acknowledged >= uint64(len(e.after)):
		w.fail("%s calls batch %d of engine %s acknowledged, which has made %d", name, r.Acknowledged, e.id, len(e.after))
	case e.after[r.Acknowledged] > known.state:
		w.debugf("%s calls batch %d of engine %s acknowledged", name, r.Acknowledged, e.id)
		e.ack(e.after[r.Acknowledged], known.life)
		w.counts.Believed++
	}
}

const (
	// timely is how long a batch may take to an owner: a link gathers, and a slow index takes its time.
	timely = 150 * time.Millisecond
	// recovers is how long a node or a stream may be behind after something has happened to it.
	recovers = 3 * time.Second
)

// late names an owner that lacks the markers of an engine although nothing has happened to it or to
// their reader: then they have waited for somebody else (invariant I7).
func (w *world) late(v *state.View, e *engine) string {
	name, handed := w.readerOf(v, e)
	l, _ := lifeIn(v, e.id)
	if e.mark == nil || time.Since(e.mark.sent) < timely || e.acked().life != l.id || !w.named(name).undisturbed() {
		return ""
	}
	// The mark of a slow handover ends with it, so its backlog gets no more time than any batch.
	if time.Since(handed) < timely || time.Since(e.failedOver) < recovers {
		return ""
	}
	if worker, ok := v.Catalog.Worker(e.id); ok && worker.Ranks[0].Filling {
		return "" // a takeover needs owners and a leader
	}
	if w.handoverWaits(v, e) {
		return ""
	}
	for p, marker := range e.mark.markers {
		for _, o := range ownersOf(v, l, uint32(p)) {
			if n := w.named(o.Name); n.undisturbed() && !n.unreadable(v, l, uint32(p)) {
				w.counts.Timely++
				if !n.shows(l, uint32(p), marker) {
					return fmt.Sprintf("late: after %v %s lacks a batch of engine %s, which %s reads; neither stood still", time.Since(e.mark.sent), n.name, e.id, name)
				}
			}
		}
	}
	return ""
}

// handoverWaits reports whether an engine's stream may be stopped for a release that a stalled
// owner has yet to confirm (rule H2). judgeMarks requires a mark meanwhile.
func (w *world) handoverWaits(v *state.View, e *engine) bool {
	for _, id := range v.Handovers() {
		if s, _ := v.Catalog.Source(id); s.Instance == e.id && v.Assignments[id].Handover.Step == state.HandoverSubscribed {
			return slices.ContainsFunc(w.nodes, func(n *node) bool { return !n.undisturbed() })
		}
	}
	return false
}

// undisturbed reports whether there is such a node, and neither it nor its index stood still lately.
func (n *node) undisturbed() bool {
	return n != nil && max(n.w.net.still(n.name), n.stall()) < -recovers
}
