package fanout

import (
	"errors"
	"fmt"
	"sync"

	"github.com/kvcluster/kvcluster/cluster/copywire"
	"github.com/kvcluster/kvcluster/indexer"
)

// ErrAdopt: a slot cannot be continued; it has to start over.
var ErrAdopt = errors.New("slot not adopted")

// Up reports whether something may be sent to a node.
func (f *Fanout) Up(peer string) bool { return f.peers.get(peer).up() }

// Responds reports whether a node has acknowledged its session within the link timeout.
func (f *Fanout) Responds(peer string) bool {
	s := f.peers.get(peer).cur.Load()
	return s != nil && !s.broken.Load() && !s.lapsed.Load()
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
			carried.addAll(f.cfg.Owner.CarryLocal(l, tenure, labels))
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
	told := f.voidOthers(t, s, have)
	f.heedUnfenced(t, s, have, told)
	f.heedHandover(t, s, told)
	f.wakeUp()
	return nil
}

// voidOthers closes the copies that do not go on: those who have them may still count on
// the earlier reader and answer from them, and nothing may be acknowledged without them
// as long as they do. It returns by what peers acknowledge that. An unfenced peer that
// seems dead gets no frames, like one without a session: heedUnfenced waits out its lease.
// The caller holds the slot's lock.
func (f *Fanout) voidOthers(t *table, s *slot, fenced map[string][]copywire.Label) (told map[*peer]wait) {
	told = map[*peer]wait{}
	for _, pe := range f.peers.all() {
		rest := t.routed(s, pe).clone()
		if rest.empty() || !pe.up() {
			continue
		}
		c := s.copiesOf(pe)
		rest.andNot(c.open)
		c.had.or(rest)
		if !pe.self() {
			_, responded := fenced[pe.name]
			if c.sess != nil && (responded || f.cfg.Alive(pe.name)) && s.void(c, rest) {
				told[pe] = wait{c.sess, c.sess.last.Load()}
			}
			continue
		}
		for _, p := range rest.list() {
			f.cfg.Owner.BeginLocal(s.name, s.tenure, p)
		}
	}
	return told
}

// heedUnfenced notes the owners that could not be fenced off.
func (f *Fanout) heedUnfenced(t *table, s *slot, fenced map[string][]copywire.Label, told map[*peer]wait) {
	for _, pe := range f.peers.all() {
		if _, ok := fenced[pe.name]; !ok && !pe.self() && !t.routed(s, pe).empty() {
			f.unfenced.add(unfencedOwner{told: told[pe], until: f.clock() + int64(f.cfg.Linger)})
		}
	}
}

// unfenced are owners that may count on an earlier reader, which may be the owner itself, and answer
// from what that sent. Nothing is acknowledged while there is one. That its session lapses is not
// enough: that ends only the answers from what this node has sent.
type unfenced struct {
	mu struct {
		sync.Mutex
		owners []unfencedOwner
	}
}

// unfencedOwner is one until it has applied what closes its copies, or its map is too old for reads.
type unfencedOwner struct {
	told  wait  // zero = it could not be
	until int64 // by Fanout.clock
	// While pending reports true, until stays linger ahead of the clock.
	pending func() bool
	linger  int64
}

func (u *unfenced) add(o unfencedOwner) {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.mu.owners = append(u.mu.owners, o)
}

// left reports whether there is one.
func (u *unfenced) left(clock func() int64) bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	for i := range u.mu.owners {
		u.mu.owners[i].extend(clock)
	}
	for ; len(u.mu.owners) > 0; u.mu.owners = u.mu.owners[1:] {
		if o := u.mu.owners[0]; clock() < o.until && !o.confirmed() {
			return true
		}
	}
	u.mu.owners = nil // and the windows of their sessions
	return false
}

// addAll adds partitions.
func (s set) addAll(parts []indexer.PartitionID) {
	for _, p := range parts {
		s.add(int(p))
	}
}
