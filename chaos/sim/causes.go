package sim

import (
	"fmt"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/cluster/state"
)

// cursorKnown is how long after an incarnation's first acknowledged batch its ingest node has sent a cursor.
const cursorKnown = 500 * time.Millisecond

// causes tracks the injected events that may end an incarnation of one engine. Ending one clears the
// worker without a mark, so any other end is a failure. doc.go lists the causes. The driver owns all fields.
type causes struct {
	// restarts has the first state of each engine run, once for every end that it may still cause.
	restarts []int
	// lostAt is the state after the latest lost batch, and lostUntil the first state of the next run.
	lostAt, lostUntil int
	registrations     int       // requested and not yet seen
	frozen            time.Time // when the engine was last frozen

	seen placement // from the latest view
	// failover means that the stream was reassigned without a handover and has not caught up since.
	failover bool
	// replacement is the latest incarnation that a failover began. short is set to it if a fault affects its ingest node
	// or its engine before its first acknowledgement. It may then begin without its replay, and start over once that responds.
	replacement, short uint64
	shortAt            time.Time // when that was last so

	acked since // the latest state that markers showed to be acknowledged
	// firstAck and lastAck are when all owners were seen to have a marker of acked.incarnation.
	firstAck, lastAck time.Time
	lastAckSent       time.Time  // when the last acknowledged batch was published
	hasCursor         bool       // the last acknowledged batch was sent at least cursorKnown after firstAck
	owners            [][]string // each set that has owned a partition of the slot since lastAck
}

// placement is an engine's stream, incarnation, ingest node and owners in one view.
type placement struct {
	source, incarnation, epoch uint64
	ingestNode                 string
	released                   bool // by a handover
	catchingUp                 bool
	owners                     [][]string
}

// restarted records an engine restart. A second one in quick succession may end two incarnations:
// the stream skips the replay at first, and starts over when it is allowed again.
func (c *causes) restarted(state int) {
	if len(c.restarts) > 0 {
		c.restarts = append(c.restarts, state)
	}
	c.restarts = append(c.restarts, state)
	if c.lostAt > 0 && c.lostUntil == 0 {
		c.lostUntil = state
	}
}

func (c *causes) lost(state int) { c.lostAt, c.lostUntil = state, 0 }

// acknowledged records that all owners have a state that was published at sent. The incarnation has
// survived everything before it.
func (c *causes) acknowledged(at since, sent, now time.Time) {
	if at.incarnation != c.acked.incarnation {
		c.firstAck = now
	}
	c.acked, c.lastAck, c.hasCursor = at, now, sent.Sub(c.firstAck) >= cursorKnown
	c.lastAckSent = sent
	c.restarts = slices.DeleteFunc(c.restarts, func(state int) bool { return state <= at.state })
	if c.lostUntil > 0 && c.lostUntil <= at.state {
		c.lostAt, c.lostUntil = 0, 0
	}
	if sent.After(c.shortAt) {
		c.short = 0
	}
	// The markers may have been checked against an older view, which does not show the failover yet.
	c.failover = c.failover && c.seen.catchingUp
	c.owners = slices.Clone(c.seen.owners)
}

// see takes the next view and reports whether the incarnation went on or ended with cause.
// impaired returns when a node was last affected by a fault.
func (c *causes) see(p placement, impaired func(node string) time.Time) (ok bool) {
	before := c.seen
	c.seen = p
	for _, set := range p.owners {
		if !slices.ContainsFunc(c.owners, func(known []string) bool { return slices.Equal(known, set) }) {
			c.owners = append(c.owners, set)
		}
	}
	switch {
	case before.source == 0:
		return true
	case p.source != before.source:
		c.registrations--
		c.failover = false
		return c.registrations >= 0
	}
	c.failover = c.failover || p.epoch != before.epoch && !p.released
	if p.incarnation == before.incarnation {
		return true
	}
	failover := c.failover
	c.failover = false
	switch {
	case failover && !c.survivesFailover(before.incarnation, impaired):
		c.replacement = p.incarnation
	case c.lostAt > c.acked.state, c.lostAt > 0 && c.acked.incarnation != before.incarnation: // every new replay meets the hole again
	case len(c.restarts) > 0:
		c.restarts = c.restarts[1:]
	case c.short == before.incarnation:
	default:
		return false
	}
	return true
}

// survivesFailover reports whether the new ingest node can get a replica of every partition, a
// cursor and the engine's proof (rules T1 to T3).
func (c *causes) survivesFailover(incarnation uint64, impaired func(node string) time.Time) bool {
	from := c.lastAck.Add(-recovers)
	healthy := func(node string) bool { return impaired(node).Before(from) }
	return c.acked.incarnation == incarnation && c.hasCursor && c.frozen.Before(from) && healthy(c.seen.ingestNode) &&
		!slices.ContainsFunc(c.owners, func(set []string) bool { return !slices.ContainsFunc(set, healthy) })
}

func placementIn(v *state.View, instance string) (p placement, ok bool) {
	l, ok := incarnationIn(v, instance)
	if !ok {
		return p, false
	}
	for _, s := range v.Catalog.Sources() {
		if a := v.Assignment(s.ID); s.Worker == instance {
			p = placement{source: s.ID, incarnation: l.id, epoch: a.AssignmentEpoch, ingestNode: a.Node, released: a.Handover.Released(), catchingUp: s.Ranks[0].CatchingUp}
		}
	}
	for partition := range v.Owners {
		var set []string
		for _, o := range ownersOf(v, l, uint32(partition)) {
			set = append(set, o.Name)
		}
		p.owners = append(p.owners, set)
	}
	return p, true
}

// noteFaults records which nodes and engines are affected by a fault now.
func (w *world) noteFaults() {
	now := time.Now()
	for _, n := range w.nodes {
		if !n.up() || n.diskFull || n.enginesCut || n.bandwidth < w.cfg.Bandwidth || n.stall() > 0 || w.net.impairs(n.name) {
			w.impaired[n.name] = now
		}
	}
	for _, e := range w.engines {
		if e.frozen {
			e.causes.frozen = now
		}
		w.noteShortReplacement(e)
		w.noteReplayFault(e)
	}
}

// noteShortReplacement records whether a fault can keep the incarnation which a failover began from getting its replay.
func (w *world) noteShortReplacement(e *engine) {
	c := &e.causes
	if c.replacement != c.seen.incarnation || c.replacement == c.acked.incarnation {
		return
	}
	if from := time.Now().Add(-recovers); c.frozen.After(from) || w.impaired[c.seen.ingestNode].After(from) {
		c.short, c.shortAt = c.replacement, time.Now()
	}
}

// checkIncarnationEnds checks the next committed shard map.
func (w *world) checkIncarnationEnds(v *state.View) {
	for _, e := range w.engines {
		p, registered := placementIn(v, e.id)
		before, earlier := e.causes.seen, e.causes
		if registered && !e.causes.see(p, func(node string) time.Time { return w.impaired[node] }) {
			w.fail("incarnation %d of engine %s ended without cause at log index %d, on %s: no restart, lost batch or registration is "+
				"unaccounted for, and no failover lacked a replica, a cursor or the engine%s; before: %+v; now: %+v",
				before.incarnation, e.id, p.incarnation, p.ingestNode, w.reasonOf(p.ingestNode, e), earlier, p)
		}
		w.noteShortReplacement(e)
	}
}

// reasonOf returns an ingest node's last error, notes and warnings for an engine's stream.
func (w *world) reasonOf(name string, e *engine) string {
	if n := w.named(name); n != nil {
		if r, _, err := n.member.Node().Ingest().RankStatus(e.id, 0); err == nil {
			return fmt.Sprintf("; the node says %q", slices.Concat([]string{r.LastError}, r.Notes, r.Warnings))
		}
	}
	return ""
}
