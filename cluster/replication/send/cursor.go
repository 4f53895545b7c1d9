package send

import "github.com/kvcluster/kvcluster/cluster/replication/wire"

// AppendCursor sends a slot's cursor to all nodes with open replicas of it, after the frames written so far.
// The next ingest node resumes the stream from that cursor.
func (f *Fanout) AppendCursor(c wire.Cursor) {
	f.QueueCursor(c)
	f.links.Flush()
}

// QueueCursor is AppendCursor for an event loop, which flushes its writer soon afterwards. Every node has some
// replica of a slot, if only an empty one, so the cursors of many slots must share a message.
func (f *Fanout) QueueCursor(c wire.Cursor) {
	t := f.table.Load()
	s := t.slots.get(c.Group, c.Slot)
	if s == nil || s.name != c.SlotIncarnation || s.epoch != c.AssignmentEpoch {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.gone {
		return
	}
	s.cursor = c
	var payload []byte
	for _, pe := range f.peers.all() {
		cp := s.live(pe)
		if cp == nil || cp.open.empty() {
			continue
		}
		if pe.self() {
			f.owner.CursorLocal(c)
			continue
		}
		if payload == nil {
			payload = wire.AppendCursor(nil, c)
		}
		f.control(cp.sess, payload, f.links.Queue)
	}
}

// sendCursor sends the latest cursor to a peer whose replicas were just opened. Otherwise a failover could
// not resume from that peer until the stream produced another cursor. The caller holds s.mu.
func (s *slot) sendCursor(pe *peer, sess *session) {
	switch {
	case s.cursor.Incarnation == 0:
	case pe.self():
		s.f.owner.CursorLocal(s.cursor)
	default:
		s.f.sendControl(sess, wire.AppendCursor(nil, s.cursor))
	}
}
