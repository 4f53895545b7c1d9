package catalog

import (
	"fmt"
)

type slot struct {
	holder Holder // zero if the slot is free; a retired slot keeps its last holder
	state  slotState
}

type slotState uint8

const (
	slotFree slotState = iota
	slotLive
	slotRetired // waits for Purged
)

// Retired identifies a slot and its incarnation. Commands return it for an incarnation that has ended:
// the slot's data must be cleared, and Purged then frees the slot.
type Retired struct {
	Group       uint32 `msgpack:"Group"`
	Slot        uint32 `msgpack:"Slot"`
	Incarnation uint64 `msgpack:"Life"`
}

// NewIncarnation ends the given incarnation of a rank, begins a new one in a fresh slot (rule G1), and returns the
// retired slot. It does nothing if the rank has another incarnation, because the command is then late or
// repeated. A rank that is catching up after a failover continues to do so in the new incarnation.
func (c *Catalog) NewIncarnation(index uint64, worker string, rank uint32, incarnation uint64) (Retired, error) {
	w := c.workers[worker]
	if w == nil || w.ranks[rank] == nil {
		return Retired{}, fmt.Errorf("%w: instance %s dp_rank %d", ErrNotFound, worker, rank)
	}
	r := w.ranks[rank]
	if r.Incarnation != incarnation {
		return Retired{}, nil
	}
	h := Holder{Worker: worker, Rank: rank, Incarnation: index}
	if r.CatchingUp {
		h.Whole = NotYet
	}
	s, err := w.group.acquire(h)
	if err != nil {
		return Retired{}, err
	}
	c.changedWorker(index, worker)
	out := w.group.retire(r.Slot)
	r.Slot, r.Incarnation = s, index
	return out, nil
}

// FailedOver records a failover of a source and marks its ranks as catching up (Rank.CatchingUp) until CaughtUp.
// Their slots may lack events that only the previous ingest node had received.
func (c *Catalog) FailedOver(index uint64, source uint64) {
	w, k := c.findSource(source)
	if w == nil {
		return
	}
	c.changedWorker(index, w.worker)
	for _, r := range w.ranks {
		if r.Endpoint == k.endpoint && r.Topic == k.topic {
			r.CatchingUp = true
			w.group.slots[r.Slot].holder.Whole = NotYet
		}
	}
}

// CaughtUp records that an incarnation has caught up after a failover and is complete from index on. It does
// nothing for another incarnation or for a rank that is not catching up.
func (c *Catalog) CaughtUp(index uint64, worker string, rank uint32, incarnation uint64) error {
	w := c.workers[worker]
	if w == nil || w.ranks[rank] == nil {
		return fmt.Errorf("%w: instance %s dp_rank %d", ErrNotFound, worker, rank)
	}
	r := w.ranks[rank]
	if r.Incarnation != incarnation || !r.CatchingUp {
		return nil
	}
	c.changedWorker(index, worker)
	r.CatchingUp = false
	w.group.slots[r.Slot].holder.Whole = index
	return nil
}

// Purged frees a retired slot for reuse. The caller must know that every member has dropped its data.
func (c *Catalog) Purged(index uint64, r Retired) {
	for _, g := range c.groups {
		if g.id == r.Group && int(r.Slot) < len(g.slots) && g.slots[r.Slot].state == slotRetired && g.slots[r.Slot].holder.Incarnation == r.Incarnation {
			c.index, c.view = index, nil // views do not show retired slots
			g.slots[r.Slot] = slot{}
			g.firstFree = min(g.firstFree, int(r.Slot))
			g.retired--
			return
		}
	}
}

// acquire allocates the lowest free slot ID to h.
func (g *group) acquire(h Holder) (uint32, error) {
	for ; g.firstFree < len(g.slots); g.firstFree++ {
		if i := g.firstFree; g.slots[i].state == slotFree {
			g.slots[i] = slot{holder: h, state: slotLive}
			return uint32(i), nil
		}
	}
	if len(g.slots) >= MaxSlots {
		return 0, g.exhausted()
	}
	g.slots = append(g.slots, slot{holder: h, state: slotLive})
	return uint32(len(g.slots) - 1), nil
}

// exhausted explains why the group has no slot for another rank.
func (g *group) exhausted() error {
	remedy := "unregister workers that are gone, or register this one in another routing group"
	if g.retired > 0 {
		remedy = fmt.Sprintf("%d of them have ended, and count until every node has purged them; "+
			"try again, and restart or remove any dead node", g.retired)
	}
	return fmt.Errorf("%w: model=%s routing_group=%s has reached the limit of %d ranks: %s",
		ErrExhausted, g.key.Model, g.key.RoutingGroup, MaxSlots, remedy)
}

func (g *group) retire(s uint32) Retired {
	g.slots[s].state = slotRetired
	g.retired++
	return Retired{Group: g.id, Slot: s, Incarnation: g.slots[s].holder.Incarnation}
}
