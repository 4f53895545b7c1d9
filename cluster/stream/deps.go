package stream

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"net/netip"

	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/budget"
	"github.com/kvcluster/kvcluster/indexer/event"
	"github.com/kvcluster/kvcluster/indexer/ingest"
	"github.com/kvcluster/kvcluster/indexer/sink"
	"github.com/kvcluster/kvcluster/indexer/translate"
	"github.com/kvcluster/kvcluster/shard/catalog"
	"github.com/kvcluster/kvcluster/transport"
)

// These aliases let the other parts of a node use a Manager without importing package ingest.
type (
	Cursor       = ingest.Cursor
	Prompt       = ingest.Prompt
	EngineFacts  = ingest.EngineFacts
	RankCounters = ingest.RankCounters
)

// Log proposes ingest's commands to the catalog. In a cluster each command is a Raft round trip, so the
// methods are asynchronous and must not block. Each calls done exactly once, from any goroutine, possibly
// before it returns. The error is nil if the command was applied or was unnecessary. The resulting view
// reaches Manager.Follow before or after done is called.
type Log interface {
	// NewIncarnation proposes a new incarnation, and thus a new slot, for a rank. It has no effect if the
	// given incarnation or assignment epoch is no longer current.
	NewIncarnation(worker string, rank uint32, incarnation, epoch uint64, done func(error))
	// CaughtUp reports that a rank has caught up after a failover: the owners have applied everything that the
	// engine can replay for this incarnation. Until then, responses that lack the rank are marked partial.
	CaughtUp(worker string, rank uint32, incarnation, epoch uint64, done func(error))
	// Discover proposes a slot for an unregistered rank that appears in a source's batches.
	Discover(source uint64, rank uint32, done func(error))
	// Purged reports that this node will write no more frames for a retired slot, and that all its frames,
	// including a final clear, have been applied. indexer.Index.Purge must run before the slot ID is reused.
	Purged(r catalog.Retired, done func(error))
	// SetCondition records whether a rank's stream is behind its engine.
	SetCondition(worker string, rank uint32, incarnation, epoch uint64, c catalog.Condition, done func(error))
	// SetDoubts records why a rank's scores may be wrong.
	SetDoubts(d state.SetDoubts, done func(error))
	// AdvanceHandover proposes a step of a handover.
	AdvanceHandover(step state.AdvanceHandover, done func(error))
}

// Failover fetches the owners' replicas of a slot in a failover or handover. The slot was written by another
// ingest node, or by an earlier process of this one (rules T1, T2).
type Failover interface {
	// Adopt fences all earlier assignment epochs of the slot at every node that holds a replica. It must not
	// block. It calls done exactly once, from any goroutine, possibly before it returns. done builds the slot's
	// translator, so it takes time in proportion to the blocks.
	//
	// done receives the adopted replicas, or an error if some partition has no complete, reachable replica.
	// After an error the slot starts over. After a success, every replica either equals the Inheritance or
	// is out of sync until it has been resynced from one that does.
	Adopt(group indexer.GroupID, slot indexer.Slot, incarnation, epoch uint64, done func(Inheritance, error))
}

// Inheritance is the adopted content of a slot, as dumped by its owners.
type Inheritance struct {
	// Cursors are the latest cursors received by the nodes whose replicas are in Parts. A replica contains
	// all batches up to its node's cursor.
	Cursors []Cursor
	// Parts has one entry per partition of the layout. Each names the batch up to which it is complete: its
	// node's cursor, or its latest frame if that is later.
	Parts []translate.Inherited
}

// HealDeps supplies healing with prompts and with other slots' blocks, from which it learns the tokens behind engine
// hashes.
type HealDeps struct {
	// Prompts returns a bounded sample of the prompts queried in the groups since its last call.
	Prompts func(ctx context.Context, groups []indexer.GroupID) []Prompt
	// DumpSlot visits the blocks of an incarnation, on whichever nodes own them.
	DumpSlot func(ctx context.Context, g indexer.GroupID, s indexer.Slot, incarnation uint64, visit func(indexer.Extent) error) error
}

// Decoder is the part of event.Decoder that a loop uses. It need not be safe for concurrent use.
type Decoder interface {
	Decode(payload []byte) (*event.Batch, error)
	// Announce registers f, which Decode calls for the events of a batch while it is still decoding.
	Announce(f func(hasParent bool, parent uint64, hashes []uint64))
	// Rest releases the latest batch. It returns the bytes that large batches have left to the garbage
	// collector since the previous call.
	Rest() int
}

// Deps holds the dependencies of a Manager. Its functions are called on a loop and must not block.
type Deps struct {
	// These are required.

	Network transport.Network
	Log     Log
	// NewWriter creates the writer of one loop. The Manager closes it.
	NewWriter func() sink.Writer
	// Bigram is called once per group, when an engine of the group announces EAGLE pages. Prompts of that group
	// must then be hashed with overlapping blocks.
	Bigram func(indexer.GroupID)
	// Traits is called when events show traits that the group lacks in the catalog.
	Traits func(indexer.GroupID, catalog.Traits)

	// A standalone node has no other owners, and leaves these nil.

	// Failover lets this node continue slots that another ingest node wrote. Without it, they start over.
	Failover Failover
	// Cursor receives each slot's progress, normally at most once per Config.CursorEvery, after the frames that
	// it covers. It must deliver the cursor to every owner in order with the frames. A failover cannot continue
	// a slot whose owners have no cursor.
	Cursor func(Cursor)
	// Succession lets a slot that this node continues keep the order in which its blocks were last used.
	Succession Succession
	// AwaitsOwners reports whether Failover is waiting for owners that have shut down. Config.AdoptTimeout
	// does not apply meanwhile, so Failover must bound that wait.
	AwaitsOwners func() bool
	// Ready reports whether this node can reach the owners. Until it can, it accepts no handover.
	Ready func() bool
	// Urgent reports whether a member must lose its streams at once. Their handovers then do not wait for a round
	// (rounds.go), even though the simultaneous pauses may mark responses.
	Urgent func(member string) bool
	// OwnersUsage returns the recent memory of the other owners, and whether each has reported it.
	OwnersUsage func() (_ []budget.Usage, known bool)

	// Resolve returns the addresses from which an engine on a host can push; nil = resolveHost. Unlike the other
	// functions, it runs off the loops.
	Resolve func(ctx context.Context, host string) ([]netip.Addr, error)

	NewDecoder func() Decoder // creates the decoder of one loop; nil = event.NewDecoder
	Logger     *slog.Logger   // nil = discard
}

func (d *Deps) validate() error {
	if d.Network == nil || d.Log == nil || d.NewWriter == nil {
		return errors.New("ingest: Deps needs Network, Log and NewWriter")
	}
	if d.Bigram == nil || d.Traits == nil {
		return errors.New("ingest: Deps needs Bigram and Traits")
	}
	return nil
}

func (d *Deps) applyDefaults() {
	if d.NewDecoder == nil {
		d.NewDecoder = func() Decoder {
			return event.NewDecoder(event.DecoderConfig{KeepSparse: true, MergeRemovals: true})
		}
	}
	if d.Resolve == nil {
		d.Resolve = resolveHost
	}
	if d.Succession == nil {
		d.Succession = noSuccession{}
	}
	d.Logger = cmp.Or(d.Logger, slog.New(slog.DiscardHandler))
}
