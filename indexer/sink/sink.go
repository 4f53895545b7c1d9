// Package sink defines the destination of an event loop's frames: the fan-out in a cluster, and the index itself on
// a standalone node.
package sink

import (
	"context"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/cpucache"
)

// Writer has every method that an event loop calls on its writer.
type Writer interface {
	// The first methods are those of indexer.Writer, except that a frame counts as applied only once every readable
	// replica has applied it.
	Write(f indexer.Frame) error
	Written() uint64
	Applied() uint64
	Flush(ctx context.Context) error
	Close()

	// Coalesce enables batching. The loop calls flush soon after every Write.
	Coalesce() (flush func())
	// CoalescePeriod returns the interval at which batched frames are sent to other nodes; 0 = immediately.
	CoalescePeriod() time.Duration
	// Footprint returns the memory that Write accesses for the slot's next frame, so that the loop can prefetch it.
	Footprint(indexer.GroupID, indexer.Slot) cpucache.Footprint
	// Reach returns a predicate that becomes true once every in-sync replica of the slot has applied all frames
	// written so far.
	Reach(indexer.GroupID, indexer.Slot) func() bool
	// Holding reports whether an owner may still read replicas that a previous ingest node wrote. Applied does
	// not advance meanwhile.
	Holding() bool
}

// Local is the Writer of a standalone node, whose index has the only replica.
type Local struct{ indexer.Writer }

var _ Writer = Local{}

// CoalescePeriod implements Writer.
func (Local) CoalescePeriod() time.Duration { return 0 }

// Holding implements Writer.
func (Local) Holding() bool { return false }

// Footprint implements Writer. A lane's ring is shared by all slots, so it is in the CPU cache already.
func (Local) Footprint(indexer.GroupID, indexer.Slot) cpucache.Footprint { return cpucache.Footprint{} }

// Reach implements Writer.
func (l Local) Reach(indexer.GroupID, indexer.Slot) func() bool {
	mark := l.AppendMark(nil)
	return func() bool { return l.Passed(mark) }
}
