package send

import (
	"errors"
	"fmt"

	"github.com/kvcluster/kvcluster/cluster/internal/transfer"
	"github.com/kvcluster/kvcluster/cluster/replication/wire"
)

// ErrAdopt means that an incarnation cannot be continued, so the slot must start a new one.
var ErrAdopt = errors.New("slot not adopted")

// Up reports whether a usable session to the node exists. It is always true for this node.
func (f *Fanout) Up(peer string) bool { return f.peers.get(peer).up() }

// Responds reports whether a node has acknowledged its session within the link timeout.
func (f *Fanout) Responds(peer string) bool { return f.RespondingBoot(peer) != 0 || peer == f.cfg.Name }

// RespondingBoot returns the boot ID of the peer's process if it has a session that has not lapsed, or 0.
func (f *Fanout) RespondingBoot(peer string) uint64 {
	if s := f.peers.get(peer).cur.Load(); s != nil && !s.broken.Load() && !s.lapsed.Load() {
		return s.id.ReceiverBoot
	}
	return 0
}

// Adopt continues an incarnation that was written in an earlier epoch, by this node or another (T2).
// It must be called before the slot's first frame in the new epoch.
//
// have lists, for each fenced node, its replicas that match the adopted state, with the applied positions
// that the node reported after the fence. A fenced node without such replicas has an empty entry. at gives,
// for each partition, the sequence up to which the adopted state is complete. All other replicas are resynced
// from the adopted ones later.
//
// Adopt fails with ErrAdopt if some partition has no matching replica on a reachable node, or if the slot
// is not waiting for adoption on this node.
func (f *Fanout) Adopt(l wire.SlotIncarnation, epoch uint64, have map[string][]wire.AppliedPosition, at []uint64) error {
	t := f.table.Load()
	s := t.slots.get(l.Group, l.Slot)
	if s == nil || s.name != l || s.epoch != epoch || len(at) != t.partitions {
		return fmt.Errorf("%w: %v under assignment epoch %d is not this node's", ErrAdopt, l, epoch)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.gone || s.retired || s.fresh {
		return fmt.Errorf("%w: %v under assignment epoch %d has begun or ended", ErrAdopt, l, epoch)
	}
	missing := newSet(t.partitions)
	for p := range t.partitions {
		missing.add(p)
	}
	for name, positions := range have {
		pe := f.peers.get(name)
		if len(positions) == 0 || !pe.up() {
			continue
		}
		c := s.replicasAt(pe)
		carried := newSet(t.partitions)
		if pe.self() {
			for _, p := range f.owner.CarryLocal(l, epoch, positions) {
				carried.add(int(p))
			}
		} else {
			if !f.sendControl(c.sess, wire.AppendCarry(nil, l, epoch, positions)) {
				continue
			}
			for _, x := range positions {
				carried.add(int(x.Partition))
			}
		}
		c.open.or(carried)
		c.had.or(carried)
		missing.andNot(carried)
	}
	if !missing.empty() {
		return fmt.Errorf("%w: %v: no owner of partition %d is reachable (%d such partitions)", ErrAdopt, l, missing.list()[0], missing.count())
	}
	s.blank = newSet(t.partitions)
	for p := range t.partitions {
		s.touched.add(p) // a replica that was not adopted may be ahead, so none is opened as empty
		if at[p] == 0 {
			s.blank.add(p)
		}
	}
	copy(s.position, at)
	s.fresh = true
	f.closeUnadopted(t, s, have)
	f.wakeFor(s)
	return nil
}

// closeUnadopted clears and closes the replicas that Adopt did not keep. It adds a hold for each owner that
// may still serve reads from them. The caller holds s.mu.
func (f *Fanout) closeUnadopted(t *table, s *slot, fenced map[string][]wire.AppliedPosition) {
	released := s.released(t)
	for _, pe := range f.peers.everSeen() { // a removed member may still linger
		unadopted := t.routed(s, pe).clone()
		if unadopted.empty() {
			continue
		}
		var contact transfer.Contact
		var sent wait
		_, contact.Fenced = fenced[pe.name]
		if pe.up() {
			c := s.replicasAt(pe)
			unadopted.andNot(c.open)
			c.had.or(unadopted)
			if pe.self() {
				for _, p := range unadopted.list() {
					f.owner.BeginLocal(s.name, s.epoch, p)
				}
			} else if sess := c.sess; sess != nil {
				if contact.Alive, contact.Connected = f.cfg.Alive(pe.name), true; contact.Told() {
					contact.Connected = s.clearAndClose(c, unadopted)
				}
				sent = wait{sess, sess.last.Load()}
			}
		}
		if h := contact.Hold(released, f.clock(), int64(f.cfg.Linger)); !pe.self() && h != (transfer.Hold{}) {
			f.holds.Lock()
			f.keepHold(hold{h, s, sent})
			f.holds.Unlock()
		}
	}
}

func (s *slot) released(t *table) bool {
	return transfer.Released(t.view, uint32(s.name.Group), uint32(s.name.Slot), s.epoch)
}

// hold delays acknowledgements for one owner that may still serve data from an earlier ingest node, which may
// be the owner itself. A lapse of the owner's session does not end the hold, because a lapse only stops reads
// of data that this node has sent.
type hold struct {
	transfer.Hold
	slot *slot // the adopted slot
	sent wait  // the session's last message at the adoption; zero = no session
}

// keepHold adds a hold to its list, unless it has ended. The caller holds f.holds.
func (f *Fanout) keepHold(h hold) {
	switch {
	case h.Handover:
		f.holds.handovers = append(f.holds.handovers, h)
	case !h.ended():
		f.holds.leased = append(f.holds.leased, h)
	}
}

func (h hold) ended() bool { return h.Hold == transfer.Hold{} }

// advance returns a hold as it is now.
func (f *Fanout) advance(h hold) hold {
	acked := h.sent.s != nil && h.sent.s.acked.Load() >= h.sent.n
	released := h.Handover && h.slot.released(f.table.Load())
	h.Hold = h.Next(acked, released, f.clock(), int64(f.cfg.Linger))
	return h
}

// holding reports whether any hold remains. A failover leaves one for each stream, so it stops at the first lease
// that still runs. It zeroes what it drops, which frees the sessions' packing windows.
func (f *Fanout) holding() bool {
	holds := &f.holds
	holds.Lock()
	defer holds.Unlock()
	handovers := holds.handovers
	holds.handovers = handovers[:0]
	for _, h := range handovers {
		f.keepHold(f.advance(h))
	}
	clear(handovers[len(holds.handovers):])
	for len(holds.leased) > 0 && f.advance(holds.leased[0]).ended() {
		holds.leased[0] = hold{}
		holds.leased = holds.leased[1:]
	}
	return len(holds.handovers)+len(holds.leased) > 0
}
