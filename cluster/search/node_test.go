package search

import (
	"context"
	"errors"
	"iter"
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/cluster/replication/receive"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/reference"
	"github.com/kvcluster/kvcluster/shard/catalog"
	"github.com/kvcluster/kvcluster/transport/link"
)

// rigNode is one node of a rig. It supplies its Search's dependencies and holds the injected faults.
type rigNode struct {
	r     *rig
	name  string
	boot  uint64
	view  atomic.Pointer[state.View]
	index *pausingIndex
	s     *Search
	hub   *link.Hub
	stop  context.CancelFunc
	done  sync.WaitGroup

	// Injected state. rig.mu guards it, except for served and purged.
	lagging   bool            // receives no new views
	isolated  bool            // cannot reach the leader
	dead      map[string]bool // peers that Alive reports as dead
	caughtUp  time.Time       // the result of CaughtUp
	frameLag  atomic.Int64    // the result of Lag
	outOfSync map[replicaKey]bool
	version   uint64                   // incremented by each toggle; the value of Mark
	changed   map[replicaKey]uint64    // version of each replica's last toggle
	served    atomic.Int64             // RPCs served
	purged    map[catalog.Retired]bool // slots already purged; used only by the test goroutine
}

type replicaKey struct {
	partition indexer.PartitionID
	slot      indexer.Slot
}

// pausingIndex is an index with injectable delays in MatchSets.
type pausingIndex struct {
	*reference.Index
	pause atomic.Int64 // delay in ns after the next match
	hold  atomic.Int64 // delay in ns before every match
}

type pausingReader struct {
	indexer.Reader
	x *pausingIndex
}

func (x *pausingIndex) NewReader() indexer.Reader {
	return pausingReader{x.Index.NewReader(), x}
}

func (r pausingReader) MatchSets(q indexer.Query, want indexer.Details, out *indexer.Sets) {
	time.Sleep(time.Duration(r.x.hold.Load()))
	r.Reader.MatchSets(q, want, out)
	time.Sleep(time.Duration(r.x.pause.Swap(0)))
}

func (n *rigNode) readIndex(ctx context.Context) (uint64, error) {
	select {
	case <-ctx.Done():
		return 0, ctx.Err()
	case <-time.After(time.Millisecond):
	}
	n.r.mu.Lock()
	isolated, index := n.isolated, n.r.index
	n.r.mu.Unlock()
	if isolated {
		<-ctx.Done()
		return 0, ctx.Err()
	}
	return index, nil
}

// applied waits for a view's subscribers, as the Raft log does.
func (n *rigNode) applied() uint64 {
	n.r.mu.Lock()
	defer n.r.mu.Unlock()
	return n.view.Load().Index
}

func (n *rigNode) waitApplied(ctx context.Context, index uint64) error {
	for n.applied() < index {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(time.Millisecond):
		}
	}
	return nil
}

// Mark implements Owner.
func (n *rigNode) Mark() uint64 {
	n.r.mu.Lock()
	defer n.r.mu.Unlock()
	return n.version
}

// Unreadable implements Owner.
func (n *rigNode) Unreadable(dst []indexer.Slot, since, _ uint64, _ indexer.GroupID, p indexer.PartitionID, incarnations iter.Seq2[indexer.Slot, uint64]) []indexer.Slot {
	n.r.mu.Lock()
	outOfSync, changed := maps.Clone(n.outOfSync), maps.Clone(n.changed)
	n.r.mu.Unlock()
	for slot := range incarnations {
		if k := (replicaKey{p, slot}); outOfSync[k] || changed[k] > since {
			dst = append(dst, slot)
		}
	}
	return dst
}

// UnreadableOf implements Owner.
func (n *rigNode) UnreadableOf(dst *indexer.SlotSet, since, index uint64, g indexer.GroupID, p indexer.PartitionID, wanted indexer.SlotSet, incarnations []*receive.Incarnations) {
	for _, slot := range n.Unreadable(nil, since, index, g, p, eachIncarnation(wanted, incarnations)) {
		dst.Add(slot)
	}
}

func eachIncarnation(slots indexer.SlotSet, incarnations []*receive.Incarnations) iter.Seq2[indexer.Slot, uint64] {
	return func(yield func(indexer.Slot, uint64) bool) {
		for slot := range slots.All {
			if !yield(slot, incarnations[slot/64][slot%64]) {
				return
			}
		}
	}
}

func (n *rigNode) peek(ctx context.Context, peer string, g indexer.GroupID, slot indexer.Slot, _ uint64, parts []indexer.PartitionID, visit func(indexer.PartitionID, indexer.Extent) error) error {
	n.r.mu.Lock()
	o := n.r.nodes[peer]
	n.r.mu.Unlock()
	if o == nil {
		return errors.New("down")
	}
	for _, p := range parts {
		n.r.mu.Lock()
		outOfSync := o.outOfSync[replicaKey{p, slot}]
		n.r.mu.Unlock()
		if outOfSync {
			return errors.New("the replica is out of sync")
		}
		if err := o.index.Dump(ctx, g, p, slot, func(s indexer.Extent) error { return visit(p, s) }); err != nil {
			return err
		}
	}
	return nil
}

// toggle sets whether a replica is out of sync. The caller must hold rig.mu.
func (n *rigNode) toggle(k replicaKey, outOfSync bool) {
	n.version++
	n.changed[k] = n.version
	if delete(n.outOfSync, k); outOfSync {
		n.outOfSync[k] = true
	}
}

func (n *rigNode) write(g indexer.GroupID, p indexer.PartitionID, slot indexer.Slot, nth, depth int, tiers ...indexer.Tier) {
	if len(tiers) == 0 {
		tiers = []indexer.Tier{indexer.Device}
	}
	var b indexer.FrameBuilder
	b.Reset(indexer.Header{Group: g, Partition: p, Slot: slot, Incarnation: 1, AssignmentEpoch: 1, Sequence: 1})
	run := indexer.Run(nth)
	locals, engines := b.Store(tiers[0], run, 0, indexer.Parent{}, depth)
	copy(locals, path(nth))
	for i := range engines {
		engines[i] = locals[i] ^ 1
	}
	for _, t := range tiers[1:] {
		b.Claim(t, indexer.MakeRange(run, 0, depth))
	}
	w := n.index.NewWriter()
	defer w.Close()
	if err := w.Write(b.Frame()); err != nil {
		n.r.t.Fatal(err)
	}
}

// nopLinkHandler ignores all link events. The tests use only RPCs.
type nopLinkHandler struct{}

func (nopLinkHandler) OnSession(link.Session) {}

func (nopLinkHandler) OnFrame(link.Session, uint64, []byte) {}

func (nopLinkHandler) OnSilence(link.Session) {}

func (nopLinkHandler) OnResume(link.Session) {}

func (nopLinkHandler) OnPeer(link.Session, bool) {}

func (nopLinkHandler) OnAck(link.Session, uint64) {}

func (nopLinkHandler) OnLapse(link.Session, bool) {}
