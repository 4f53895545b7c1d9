package adapt

import (
	"context"
	"errors"

	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/shard"
)

// Index completes an index for a component that counts no replicas.
func Index(x indexer.Index) indexer.CompleteIndex {
	return MemberIndex(x, "", nil)
}

// MemberIndex completes the index of a member. If the index cannot count its replicas, their sizes are estimated
// from the view.
func MemberIndex(x indexer.Index, member string, view func() *state.View) indexer.CompleteIndex {
	return Or[indexer.CompleteIndex](x, &olderIndex{
		Index:            x,
		ProgressReporter: Or[indexer.ProgressReporter](x, noLanes{}),
		ReplicaCounter:   Or[indexer.ReplicaCounter](x, equalStripes{x, member, view}),
		UseSampler:       Or[indexer.UseSampler](x, noSamples{}),
	})
}

type olderIndex struct {
	indexer.Index
	indexer.ProgressReporter
	indexer.ReplicaCounter
	indexer.UseSampler
}

func (x *olderIndex) Capture(ctx context.Context, g indexer.GroupID, s indexer.Slot, partitions []indexer.PartitionID) (indexer.Captured, error) {
	return indexer.Capture(ctx, x.Index, g, s, partitions)
}

func (x *olderIndex) Occupied(ctx context.Context, g indexer.GroupID, s indexer.Slot, partitions []indexer.PartitionID) ([]bool, error) {
	return indexer.Occupied(ctx, x.Index, g, s, partitions)
}

type noSamples struct{}

func (noSamples) NextUses(ctx context.Context) ([]indexer.Use, error) {
	<-ctx.Done()
	return nil, ctx.Err()
}

type noLanes struct{}

func (noLanes) AppendProgress(dst []indexer.Progress) []indexer.Progress { return dst }

// equalStripes divides each partition's blocks equally among the member's stripes that have a slot.
type equalStripes struct {
	index  indexer.Index
	member string
	view   func() *state.View
}

func (e equalStripes) ReplicaBlocks(ctx context.Context) ([]indexer.ReplicaSize, error) {
	if e.view == nil {
		return nil, errors.ErrUnsupported
	}
	v := e.view()
	blocks := make([]uint64, len(v.Owners))
	if err := e.index.PartitionBlocks(ctx, blocks); err != nil {
		return nil, err
	}
	var used shard.StripeSet
	var slotOf [shard.Stripes]indexer.ReplicaSize // one slot stands for all of its stripe
	for _, source := range v.Catalog.Sources() {
		for _, rank := range source.Ranks {
			stripe := v.SourceStripe(source.ID)
			used |= stripe.Set()
			slotOf[stripe] = indexer.ReplicaSize{Group: indexer.GroupID(source.Group.ID), Slot: indexer.Slot(rank.Slot)}
		}
	}
	var sizes []indexer.ReplicaSize
	for p, left := range blocks {
		for stripes := used & v.Owned(uint32(p), e.member); stripes != 0; stripes &= stripes - 1 {
			size := slotOf[stripes.First()]
			size.Partition = indexer.PartitionID(p)
			size.Blocks = uint32(left / uint64(stripes.Len()))
			left -= uint64(size.Blocks)
			sizes = append(sizes, size)
		}
	}
	return sizes, nil
}

// Reader completes a reader of an index.
func Reader(r indexer.Reader) indexer.SetReader { return indexer.SetReaderOf(r) }

// Writer completes a writer of an index.
func Writer(w indexer.Writer) indexer.CompleteWriter {
	return Or[indexer.CompleteWriter](w, &olderWriter{
		Writer:    w,
		coalescer: Or[coalescer](w, oneLane{w}),
		marker:    Or[marker](w, oneLane{w}),
	})
}

type olderWriter struct {
	indexer.Writer
	coalescer
	marker
}

type coalescer interface{ Coalesce() func() }

type marker interface {
	AppendMark(dst []uint64) []uint64
	Passed(mark []uint64) bool
}

// oneLane stands in for a writer whose frames are applied in order, and without a flush.
type oneLane struct{ w indexer.Writer }

func (oneLane) Coalesce() func()                   { return func() {} }
func (l oneLane) AppendMark(dst []uint64) []uint64 { return append(dst, l.w.Written()) }
func (l oneLane) Passed(mark []uint64) bool        { return l.w.Applied() >= mark[0] }
