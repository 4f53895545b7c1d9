package fanout

import (
	"errors"
	"fmt"

	"github.com/kvcluster/kvcluster/cluster/copywire"
	"github.com/kvcluster/kvcluster/cluster/internal/transfer"
)

// ErrAdopt: a slot cannot be continued; it has to start over.
var ErrAdopt = errors.New("slot not adopted")

// Up reports whether something may be sent to a node.
func (f *Fanout) Up(peer string) bool { return f.peers.get(peer).up() }

// Responds reports whether a node has acknowledged its session within the link timeout.
func (f *Fanout) Responds(peer string) bool { return f.RespondingBoot(peer) != 0 || peer == f.cfg.Name }

// RespondingBoot returns the boot ID of the process that Responds, or 0.
func (f *Fanout) RespondingBoot(peer string) uint64 {
	if s := f.peers.get(peer).cur.Load(); s != nil && !s.broken.Load() && !s.lapsed.Load() {
		return s.id.ReceiverBoot
	}
	return 0
}

// Adopt goes on with a life that another reader, or an earlier tenure of this one, wrote
// (rule T2). have are the copies at each node that are equal to what is continued, with
// the labels that were seen there after the older tenures had been fenced off; at is, by
// partition, the sequence up to which it is complete. Copies at other owners are filled
// from these. It fails when a partition would have no copy that can be written to. A
// node without equal copies that has been fenced off too is among have, with none.
//
// It must be called before the first frame of the slot under this tenure.
func (f *Fanout) Adopt(l copywire.SlotLife, tenure uint64, have map[string][]copywire.Label, at []uint64) error {
	t := f.table.Load()
	s := t.slots[keyOf(l.Group, l.Slot)]
	if s == nil || s.name != l || s.tenure != tenure || len(at) != t.partitions {
		return fmt.Errorf("%w: %v under tenure %d is not this node's", ErrAdopt, l, tenure)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.gone || s.retired || s.fresh {
		return fmt.Errorf("%w: %v under tenure %d has begun or ended", ErrAdopt, l, tenure)
	}
	missing := newSet(t.partitions)
	for p := range t.partitions {
		missing.add(p)
	}
	for name, labels := range have {
		pe := f.peers.get(name)
		if len(labels) == 0 || !pe.up() {
			continue
		}
		c := s.copiesOf(pe)
		carried := newSet(t.partitions)
		if pe.self() {
			for _, p := range f.cfg.Owner.CarryLocal(l, tenure, labels) {
				carried.add(int(p))
			}
		} else {
			if !f.sendControl(c.sess, copywire.AppendCarry(nil, l, tenure, labels)) {
				continue
			}
			for _, x := range labels {
				carried.add(int(x.Partition))
			}
		}
		c.open.or(carried)
		c.had.or(carried)
		missing.andNot(carried)
	}
	if !missing.empty() {
		return fmt.Errorf("%w: %v: nobody can be reached who has partition %d, one of %d", ErrAdopt, l, missing.list()[0], missing.count())
	}
	for p := range t.partitions {
		s.touched.add(p)
	}
	copy(s.label, at)
	s.fresh = true
	f.voidOthers(t, s, have)
	f.wakeUp()
	return nil
}

// voidOthers closes the copies that do not go on, and holds acknowledgements back while their
// owners may still answer from them. The caller holds the slot's lock.
func (f *Fanout) voidOthers(t *table, s *slot, fenced map[string][]copywire.Label) {
	released := s.released(t)
	for _, pe := range f.peers.all() {
		rest := t.routed(s, pe).clone()
		if rest.empty() {
			continue
		}
		var contact transfer.Contact
		var sent wait
		_, contact.Fenced = fenced[pe.name]
		if pe.up() {
			c := s.copiesOf(pe)
			rest.andNot(c.open)
			c.had.or(rest)
			if pe.self() {
				for _, p := range rest.list() {
					f.cfg.Owner.BeginLocal(s.name, s.tenure, p)
				}
			} else if sess := c.sess; sess != nil {
				if contact.Alive, contact.Connected = f.cfg.Alive(pe.name), true; contact.Told() {
					contact.Connected = s.void(c, rest)
				}
				sent = wait{sess, sess.last.Load()}
			}
		}
		if h := contact.Hold(released, f.clock(), int64(f.cfg.Linger)); !pe.self() && h != (transfer.Hold{}) {
			f.holds.Lock()
			f.holds.all = append(f.holds.all, hold{h, s, sent})
			f.holds.Unlock()
		}
	}
}

func (s *slot) released(t *table) bool {
	return transfer.Released(t.view, uint32(s.name.Group), uint32(s.name.Slot), s.tenure)
}

// hold stands for an owner that may answer from what an earlier ingest node sent, which may be the
// owner itself. A lapse of its session ends only the answers from what this node has sent.
type hold struct {
	transfer.Hold
	slot *slot
	sent wait // the session's last message at the adoption; zero = no session
}

// holding reports whether any owner holds acknowledgements back.
func (f *Fanout) holding() bool {
	f.holds.Lock()
	defer f.holds.Unlock()
	left := f.holds.all[:0]
	for _, h := range f.holds.all {
		acked := h.sent.s != nil && h.sent.s.acked.Load() >= h.sent.n
		released := h.Handover && h.slot.released(f.table.Load())
		if h.Hold = h.Next(acked, released, f.clock(), int64(f.cfg.Linger)); h.Hold != (transfer.Hold{}) {
			left = append(left, h)
		}
	}
	clear(f.holds.all[len(left):]) // releases the windows of their sessions
	f.holds.all = left
	return len(left) > 0
}
