package send

import (
	"time"

	"github.com/kvcluster/kvcluster/cluster/replication/wire"
	"github.com/kvcluster/kvcluster/indexer"
)

// firstTouch runs before the first frame of partition p. In a fresh incarnation the replicas are still empty,
// so they are opened without a resync. If none can be opened, the frames become pending. The caller holds s.mu.
func (s *slot) firstTouch(t *table, p int) {
	if s.fresh {
		for _, pe := range t.routes(s, p) {
			s.openEmpty(t, pe, time.Now())
		}
		if !s.openAnywhere(t, p) {
			s.pendFrom(p)
		}
	}
	s.touched.add(p)
}

// openAnywhere reports whether any receiver has an open replica of partition p. The caller holds s.mu.
func (s *slot) openAnywhere(t *table, p int) bool {
	for _, pe := range t.routes(s, p) {
		if c := s.live(pe); c != nil && c.open.has(p) {
			return true
		}
	}
	return false
}

// openEmpty opens pe's replicas of the partitions that have no frames yet, or reports that it has deferred them.
// The caller holds s.mu.
//
// A peer that appears dead is skipped while the slot is new or catching up. The rank is not current until every
// open replica has applied its replay, and a dead node's session would delay that until it lapses.
func (s *slot) openEmpty(t *table, pe *peer, now time.Time) (deferred bool) {
	if !s.fresh || s.gone || s.retired || !pe.up() {
		return false
	}
	if (t.slots.catchingUp(s) || s.isNew(now)) && s.f.appearsDead(pe) {
		return true
	}
	c, want, some := s.replicasAt(pe), t.want(s, pe), false
	if c.resync != nil && c.resync.from == freeOnly {
		return false
	}
	for i, w := range want {
		some = some || w&^s.touched[i]&^c.open[i] != 0
	}
	if !some {
		return false
	}
	parts := want.clone()
	parts.andNot(s.touched)
	parts.andNot(c.open)
	list := parts.list()
	if pe.self() {
		s.f.owner.OpenLocal(s.name, s.epoch, list)
	} else if !s.f.sendControl(c.sess, wire.AppendOpen(nil, s.name, s.epoch, list)) {
		return false
	}
	c.open.or(parts)
	c.had.or(parts)
	s.sendCursor(pe, c.sess)
	return false
}

// hasUnrouted reports whether pe may have content of partitions that it no longer receives, and could free it now.
// The caller holds s.mu.
func (s *slot) hasUnrouted(t *table, pe *peer) bool {
	if !pe.up() || pe.index >= len(s.replicas) {
		return false
	}
	c, routed, some := s.replicasAt(pe), t.routed(s, pe), false
	if c.resync != nil {
		return false
	}
	for i := range c.had {
		// An untouched partition has no content to free, and may be reopened as empty.
		c.had[i] &= routed[i] | s.touched[i]
		some = some || c.had[i]&^routed[i] != 0
	}
	return some
}

// freeUnrouted instructs a remote peer to free that content. Local replicas must be freed by a worker. The caller
// holds s.mu.
func (s *slot) freeUnrouted(t *table, pe *peer) {
	c := &s.replicas[pe.index]
	parts := c.had.clone()
	parts.andNot(t.routed(s, pe))
	if !s.clearAndClose(c, parts) || !s.f.sendControl(c.sess, wire.AppendClose(nil, s.name, s.epoch, parts.list())) {
		return
	}
	c.open.andNot(parts)
	c.had.andNot(parts)
	c.freed.or(parts)
	c.freedBy = c.sess.last.Load()
}

// clearAndClose empties a peer's replicas and takes them out of sync, regardless of which node wrote them.
// It sends the first message of a resync and no final one. It reports whether all sends succeeded.
func (s *slot) clearAndClose(c *replicas, parts set) bool {
	var b indexer.FrameBuilder
	for _, p := range parts.list() {
		b.Reset(s.header(p, s.position[p]))
		b.Clear(indexer.AllTiers)
		if !s.f.sendControl(c.sess, wire.AppendResync(nil, true, false, b.Frame())) {
			return false
		}
	}
	return true
}

// close takes pe's open replicas among parts out of sync. A remote peer gets a Close message, which later
// checkpoints wait for, so no frame is acknowledged while the peer still serves them. The caller holds s.mu.
func (s *slot) close(pe *peer, parts set) {
	c := s.live(pe)
	if c == nil {
		return
	}
	parts = parts.clone()
	parts.and(c.open)
	if parts.empty() {
		return
	}
	c.open.andNot(parts)
	if pe.self() {
		s.f.owner.CloseLocal(s.name, s.epoch, parts.list())
		return
	}
	s.f.sendControl(c.sess, wire.AppendClose(nil, s.name, s.epoch, parts.list()))
}

// redundant returns the replicas with content that pe sheds and that are open on a healthy node. Their frames could
// saturate the NIC through which its streams and last replicas must leave. The caller holds s.mu, and must not change the result.
func (s *slot) redundant(t *table, pe *peer) set {
	shed := t.sheds(s, pe)
	if shed == nil {
		return t.none
	}
	redundant := newSet(t.partitions)
	for _, other := range s.f.peers.all() {
		if c := s.live(other); c != nil && other != pe && !t.quarantine(other).Isolated() && !s.f.appearsDead(other) {
			open := c.open.clone()
			open.and(t.want(s, other))
			redundant.or(open)
		}
	}
	redundant.and(s.touched)
	redundant.and(shed)
	return redundant
}

// cancel cancels the running resync to pe if it includes any of parts. The caller holds s.mu.
func (s *slot) cancel(pe *peer, parts set) {
	if pe.index < len(s.replicas) {
		if rs := s.replicas[pe.index].resync; rs != nil && rs.parts.meets(parts) {
			rs.cancel()
		}
	}
}

// end stops all sending for the slot. Open replicas stay open at their owners, so that the next ingest node
// can adopt them. Only the local replicas of a retired incarnation are closed.
func (s *slot) end() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.gone = true
	s.dropPending()
	for i := range s.replicas {
		if rs := s.replicas[i].resync; rs != nil {
			rs.cancel()
		}
	}
	if s.retired && len(s.replicas) > 0 {
		s.close(s.f.peers.self(), s.replicas[0].open.clone())
	}
}
