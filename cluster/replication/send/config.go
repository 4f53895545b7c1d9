package send

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/kvcluster/kvcluster/cluster/internal/admission"
	"github.com/kvcluster/kvcluster/cluster/replication/wire"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/cpucache"
	"github.com/kvcluster/kvcluster/transport/link"
)

// Owner is the part of this node's replica table (cluster/replication/receive) that the node's own ingest writes.
// Its methods are called with a slot's lock held, so they must not block or call back into the Fanout.
// A SlotIncarnation names one incarnation of a slot, and epoch is the assignment epoch of its stream.
type Owner interface {
	// OpenLocal marks empty replicas as in sync.
	OpenLocal(l wire.SlotIncarnation, epoch uint64, partitions []indexer.PartitionID)
	// BeginLocal takes a replica out of sync before a resync. It returns false if this node may not write it.
	BeginLocal(l wire.SlotIncarnation, epoch uint64, p indexer.PartitionID) bool
	// EndLocal marks a replica as in sync after its content has been applied up to sequence. It returns
	// false, and the replica stays out of sync, if the index rejected content or another node writes the slot.
	EndLocal(l wire.SlotIncarnation, epoch uint64, p indexer.PartitionID, sequence uint64) bool
	// CloseLocal takes replicas out of sync.
	CloseLocal(l wire.SlotIncarnation, epoch uint64, partitions []indexer.PartitionID)
	// CarryLocal moves the replicas that are at the given applied positions into epoch, and returns their
	// partitions. Older epochs have already been fenced.
	CarryLocal(l wire.SlotIncarnation, epoch uint64, positions []wire.AppliedPosition) []indexer.PartitionID
	// NoteLocal is called before a frame is written to a replica. It returns false if the replica is out of sync.
	NoteLocal(h indexer.Header) bool
	// CursorLocal stores the cursor of a slot's stream.
	CursorLocal(c wire.Cursor)
	// AddFootprint adds the memory that NoteLocal accesses.
	AddFootprint(f *cpucache.Footprint, h indexer.Header)
}

// Links is the part of link.Hub that the fan-out uses. It must copy payloads, because the caller reuses them.
type Links interface {
	Send(s link.Session, payload []byte) (uint64, error)
	Queue(s link.Session, payload []byte) (uint64, error)
	Flush()
	CoalescePeriod() time.Duration
	FlushCoalesced()
	Call(ctx context.Context, peer, method string, req []byte) ([]byte, error)
}

// ErrConfig is wrapped by the errors that New and Validate return for an invalid Config.
var ErrConfig = errors.New("invalid fan-out configuration")

// Config configures a Fanout. Name, Index, Owner, Links, Report, Renew and Alive are required. For the
// other fields, the zero value selects the default.
type Config struct {
	Name  string // this node's name
	Boot  uint64 // this process's boot ID; 0 = the one that the view lists for this node
	Index indexer.Index
	Owner Owner
	Links Links

	// Report proposes to Raft that this node has resynced the targets of a layout change. It is retried
	// until the job stops waiting for this node.
	Report func(ctx context.Context, r state.Report) error
	// Renew requests a new incarnation of a slot from ingest, because a partition of the given one has no
	// in-sync replica left. It must not block. It is repeated every RenewEvery until the incarnation ends.
	Renew func(g indexer.GroupID, s indexer.Slot, incarnation uint64)
	// Alive reports whether a node appears to be alive.
	Alive func(node string) bool

	// HoldBytes limits the frames buffered for one resync, in bytes; 0 = 32 MiB. A resync that exceeds it
	// starts over. HoldTotal is the limit for all resyncs together; 0 = 256 MiB. Both also cover pending frames.
	HoldBytes, HoldTotal int64
	// Workers is the number of resyncs that may run concurrently; 0 = 4.
	Workers int
	// Admission holds the account of the memory for dumps; nil = unlimited.
	Admission *admission.Node
	// Throttle limits the dump content that resyncs send, in bytes per second; 0 = unlimited. It does not
	// apply to buffered frames.
	Throttle int64
	// ResyncWindow limits the unacknowledged bytes per concurrent resync; 0 = 2 MiB. The limit is lower while
	// acknowledgements are slow. It should be small compared with the link's window (8 MiB), which live frames share.
	ResyncWindow int64
	// ResyncFrame limits the size of one frame built from a dump, in bytes; 0 = 32 KiB.
	ResyncFrame int
	// DumpBytes limits the size of the dump that one resync fetches; 0 = 512 MiB.
	DumpBytes int
	// CallTimeout limits each RPC of a resync and each call of Report; 0 = 10 s.
	CallTimeout time.Duration
	// Linger is how long a replaced owner keeps receiving frames and counts for acknowledgements; 0 = 6 s.
	// Such an owner may serve queries until its lease expires (5 s). If its replicas are closed earlier, its
	// responses list the slots as unreadable.
	Linger time.Duration
	// RetryMin and RetryMax bound the backoff after a failed resync or report; 0 = 50 ms and 2 s.
	RetryMin, RetryMax time.Duration
	// RenewEvery is the minimum interval between calls of Renew for one slot; 0 = 5 s.
	RenewEvery time.Duration
	// CloseTimeout limits how long a writer's Close waits for acknowledgements; 0 = 1 s.
	CloseTimeout time.Duration
	Logger       *slog.Logger // nil = discard
}

func (c Config) withDefaults() Config {
	c.HoldBytes = cmp.Or(c.HoldBytes, 32<<20)
	c.HoldTotal = cmp.Or(c.HoldTotal, 256<<20)
	c.ResyncWindow = cmp.Or(c.ResyncWindow, 2<<20)
	c.Workers = cmp.Or(c.Workers, 4)
	c.ResyncFrame = cmp.Or(c.ResyncFrame, 32<<10)
	c.DumpBytes = cmp.Or(c.DumpBytes, 512<<20)
	c.CallTimeout = cmp.Or(c.CallTimeout, 10*time.Second)
	c.Linger = cmp.Or(c.Linger, 6*time.Second)
	c.RetryMin = cmp.Or(c.RetryMin, 50*time.Millisecond)
	c.RetryMax = cmp.Or(c.RetryMax, 2*time.Second)
	c.RenewEvery = cmp.Or(c.RenewEvery, 5*time.Second)
	c.CloseTimeout = cmp.Or(c.CloseTimeout, time.Second)
	if c.Logger == nil {
		c.Logger = slog.New(slog.DiscardHandler)
	}
	if c.Admission == nil {
		c.Admission = new(admission.Node)
	}
	return c
}

// Validate returns an error that lists every invalid field, or nil.
func (c Config) Validate() error {
	var errs []error
	bad := func(format string, args ...any) {
		errs = append(errs, fmt.Errorf("%w: %s", ErrConfig, fmt.Sprintf(format, args...)))
	}
	if c.Name == "" {
		bad("no name")
	}
	if c.Index == nil || c.Owner == nil || c.Links == nil || c.Report == nil || c.Renew == nil || c.Alive == nil {
		bad("Index, Owner, Links, Report, Renew and Alive are required")
	}
	if c.HoldBytes < 0 || c.HoldTotal < 0 || c.Workers < 0 || c.Throttle < 0 || c.ResyncWindow < 0 || c.ResyncFrame < 0 || c.DumpBytes < 0 {
		bad("negative limit")
	}
	if c.CallTimeout < 0 || c.Linger < 0 || c.RetryMin < 0 || c.RetryMax < 0 || c.RenewEvery < 0 || c.CloseTimeout < 0 {
		bad("negative time")
	}
	if d := c.withDefaults(); d.RetryMin > d.RetryMax {
		bad("RetryMin %v above RetryMax %v", d.RetryMin, d.RetryMax)
	}
	if c.ResyncFrame != 0 && c.ResyncFrame < 1024 {
		bad("ResyncFrame %d, at least 1024", c.ResyncFrame)
	}
	return errors.Join(errs...)
}
