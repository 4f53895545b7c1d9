package sim

import (
	"fmt"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/cluster/state"
)

// This file checks an engine's ingest node: it acknowledges no batch too early, and one slow owner does
// not delay the others.

// ingestNodeOf returns an engine's ingest node and when the stream was last seen moving to it. The time is
// zero if the stream has never moved.
func (w *world) ingestNodeOf(v *state.View, e *engine) (name string, handed time.Time) {
	source := sourceOf(v, e)
	return v.Assignment(source).Node, w.handed[source]
}

// sourceOf returns the ID of an engine's source, or 0 if it is not registered.
func sourceOf(v *state.View, e *engine) uint64 {
	for _, s := range v.Catalog.Sources() {
		if s.Worker == e.id {
			return s.ID
		}
	}
	return 0
}

// named returns the node with that name if it is up, and nil otherwise.
func (w *world) named(name string) *node {
	return pick(w.which(func(n *node) bool { return n.name == name && n.up() }), 0)
}

// trustIngestAck advances the acknowledged state to the batch that the ingest node reports as acknowledged
// (invariant I5). Every engine run uses the same sequence numbers, so markers must first have shown that
// the node's incarnation belongs to the current run.
func (w *world) trustIngestAck(v *state.View, e *engine) {
	name, _ := w.ingestNodeOf(v, e)
	n, known := w.named(name), e.acked()
	if n == nil || known.incarnation == 0 || known.state < e.origin(e.last()) || n.member.Node().View().Index != w.latest.view().Index {
		return
	}
	r, _, err := n.member.Node().Ingest().RankStatus(e.id, 0)
	switch {
	case err != nil || r.Incarnation != known.incarnation || !r.HasAcknowledged:
	case r.Acknowledged >= uint64(len(e.after)):
		w.fail("%s calls batch %d of engine %s acknowledged, which has made %d", name, r.Acknowledged, e.id, len(e.after))
	case e.after[r.Acknowledged] > known.state:
		w.debugf("%s calls batch %d of engine %s acknowledged", name, r.Acknowledged, e.id)
		e.ack(e.after[r.Acknowledged], known.incarnation)
		w.counts.Believed++
	}
}

const (
	// timely is how long a batch may take to reach an owner, including link batching and a slow index.
	timely = 150 * time.Millisecond
	// recovers is how long a node or a stream may lag after a fault.
	recovers = 3 * time.Second
)

// late returns a problem if an owner lacks an engine's markers although no fault has affected it or the
// ingest node. The batch must then have waited for another node (invariant I7).
func (w *world) late(v *state.View, e *engine) string {
	name, handed := w.ingestNodeOf(v, e)
	l, _ := incarnationIn(v, e.id)
	if e.mark == nil || time.Since(e.mark.sent) < timely || e.acked().incarnation != l.id || !w.named(name).undisturbed() {
		return ""
	}
	// The mark of a slow handover ends with it, so its backlog gets no more time than any batch.
	if time.Since(handed) < timely || time.Since(e.failedOver) < recovers {
		return ""
	}
	if worker, ok := v.Catalog.Worker(e.id); ok && worker.Ranks[0].CatchingUp {
		return "" // a failover needs owners and a leader
	}
	if w.handoverWaits(v, e) || w.mostPeersWerePaused(w.named(name)) {
		return ""
	}
	for p, marker := range e.mark.markers {
		for _, o := range ownersOf(v, l, uint32(p)) {
			if n := w.named(o.Name); n.undisturbed() && !n.unreadable(v, l, uint32(p)) {
				w.counts.Timely++
				if !n.hasMarker(l, uint32(p), marker) {
					return fmt.Sprintf("late: after %v %s lacks a batch of engine %s, which %s reads; neither was paused", time.Since(e.mark.sent), n.name, e.id, name)
				}
			}
		}
	}
	return ""
}

// handoverWaits reports whether an engine's stream may be stopped for a release that a stalled
// owner has yet to confirm (rule H2). checkMarks requires a mark meanwhile.
func (w *world) handoverWaits(v *state.View, e *engine) bool {
	for _, id := range v.Handovers() {
		if s, _ := v.Catalog.Source(id); s.Worker == e.id && v.Assignment(id).Handover.Step == state.HandoverSubscribed {
			return slices.ContainsFunc(w.nodes, func(n *node) bool { return !n.undisturbed() })
		}
	}
	return false
}

// mostPeersWerePaused reports whether a node has reason to pause its streams. A simulated pause delays messages, and
// the same delay on most links is the sign of a node's own full network.
func (w *world) mostPeersWerePaused(n *node) bool {
	peers := w.which(func(other *node) bool { return other != n && other.up() })
	paused := 0
	for _, peer := range peers {
		if w.net.pauseLeft(peer.name) >= -recovers {
			paused++
		}
	}
	return 2*paused > len(peers)
}

// undisturbed reports whether n is non-nil and neither it nor its index has stalled recently.
func (n *node) undisturbed() bool {
	return n != nil && max(n.w.net.pauseLeft(n.name), n.stall()) < -recovers
}
