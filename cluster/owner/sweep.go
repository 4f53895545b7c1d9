package owner

import (
	"context"
	"fmt"
	"slices"

	"github.com/kvcluster/kvcluster/cluster/copywire"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/shard"
)

// Placement is the shard map as far as it concerns this node.
type Placement interface {
	// Received returns the stripes of a partition that this node owns or is being sent.
	Received(indexer.PartitionID) shard.StripeSet
	// Slot returns the stripe and assignment epoch of an incarnation, if it is live.
	Slot(g indexer.GroupID, s indexer.Slot, life uint64) (stripe shard.Stripe, tenure uint64, ok bool)
}

// States of a replica under Sweep. Both are closed, and name a carrier that cannot exist.
const (
	freed   state = closed | written | carrierMask<<carrierShift
	freeing state = freed | 1<<versionShift // its clear may not be applied yet, so no resync may begin
)

// sweepBatch bounds the replicas that are freeing at once.
const sweepBatch = 1024

// leftover is a replica with content that this node does not receive.
type leftover struct {
	copywire.SlotLife
	partition indexer.PartitionID
	slot      *slot
	record    *record
	state     state // as last seen or set
}

// Changes rises with every event, other than a change of the shard map, that can create a leftover.
func (o *Owner) Changes() uint64 { return o.version.Load() + o.count.changes.Load() }

// Sweep frees the replicas that this node does not receive and that no current ingest node
// writes. An ingest node may know a newer shard map than this node, so candidates found under
// local are checked against confirm's map, which must be no older than that call. One goroutine
// at a time may call Sweep.
func (o *Owner) Sweep(ctx context.Context, local Placement, confirm func(context.Context) (Placement, error)) error {
	found := o.leftovers(local)
	if len(found) == 0 {
		return nil
	}
	current, err := confirm(ctx)
	if err != nil {
		return fmt.Errorf("confirm the shard map: %w", err)
	}
	// The unique version shows later that no writer has touched the replica since.
	closedState := makeState(closed, 0, o.version.Add(1)) | written
	slots := map[copywire.SlotLife]bool{}
	found = slices.DeleteFunc(found, func(x leftover) bool {
		if !x.unwanted(current, current.Received(x.partition)) || !x.record.state.CompareAndSwap(x.state, closedState) {
			return true
		}
		slots[x.SlotLife] = true
		return false
	})
	// Frames accepted before the replicas closed must be applied before the clears.
	for l := range slots {
		if err := o.quiesce(ctx, l.Group, l.Slot, nil); err != nil {
			return err
		}
	}
	for batch := range slices.Chunk(found, sweepBatch) {
		if err := o.free(batch, closedState); err != nil {
			return err
		}
	}
	return nil
}

func (o *Owner) leftovers(p Placement) (out []leftover) {
	received := map[indexer.PartitionID]shard.StripeSet{}
	partial := func(id indexer.PartitionID) bool {
		if _, ok := received[id]; !ok {
			received[id] = p.Received(id)
		}
		return received[id] != shard.AllStripes
	}
	for k, r := range o.table.in(partial) {
		s := r.state.Load()
		if s&written == 0 || s == freed {
			continue
		}
		sl, _ := o.table.find(k.group, k.partition, k.slot)
		if sl == nil {
			continue
		}
		x := leftover{copywire.SlotLife{Group: k.group, Slot: k.slot, Life: sl.life.Load()}, k.partition, sl, r, s}
		if x.unwanted(p, received[k.partition]) {
			out = append(out, x)
		}
	}
	return out
}

// unwanted leaves out replicas that the current ingest node writes: it frees them itself, and
// would not notice that they were closed. Retire frees those of ended incarnations.
func (x *leftover) unwanted(p Placement, received shard.StripeSet) bool {
	stripe, tenure, live := p.Slot(x.Group, x.Slot, x.Life)
	return live && !received.Has(stripe) && x.slot.life.Load() == x.Life && (phase(x.state) == closed || x.record.tenure.Load() < tenure)
}

// free clears the replicas that are still in the state in which Sweep left them. It waits for no
// other writer, so those may wait for it.
func (o *Owner) free(batch []leftover, closedState state) error {
	o.sweeping.unsettle()
	defer o.sweeping.settle()
	w := o.cfg.Index.NewWriter()
	var b indexer.FrameBuilder
	var err error
	for _, x := range batch {
		if err == nil && x.record.state.CompareAndSwap(closedState, freeing) {
			b.Reset(indexer.Header{Group: x.Group, Partition: x.partition, Slot: x.Slot, Life: x.Life, Tenure: x.slot.tenure.Load()})
			b.Clear(indexer.AllTiers)
			err = w.Write(b.Frame())
		}
	}
	w.Close() // waits until the clears are applied
	for _, x := range batch {
		if x.record.state.CompareAndSwap(freeing, freed) {
			o.count.swept.Add(1)
		}
	}
	return err
}

// beginResync gives the replica to a carrier that is about to resync it, unless it is freeing.
func (o *Owner) beginResync(r *record, carrier uint32, tenure uint64) bool {
	for {
		s := r.state.Load()
		if s == freeing {
			return false
		}
		if r.state.CompareAndSwap(s, makeState(filling, carrier, 0)|written) {
			r.tenure.Store(tenure)
			o.count.changes.Add(1)
			return true
		}
	}
}
