package receive

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/kvcluster/kvcluster/cluster/internal/buffers"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/transport/link"
)

// Sentinel errors. They are returned wrapped with the operation and its subject.
var (
	// ErrConfig means that the Config is invalid.
	ErrConfig = errors.New("invalid owner configuration")
	// ErrBusy means that a dump would exceed MaxDumps, DumpBytes or the free memory. Retry later.
	ErrBusy = errors.New("too many dumps")
	// ErrNoDump means that the requested part of a dump does not exist.
	ErrNoDump = errors.New("no such dump")
	// ErrAssignmentEpoch means that a higher assignment epoch is known for the slot.
	ErrAssignmentEpoch = errors.New("older assignment epoch")
	// ErrIncarnation means that the incarnation is retired or is not the slot's current one here.
	ErrIncarnation = errors.New("not the incarnation of the slot")
	// ErrClosed means that Run has ended.
	ErrClosed = errors.New("owner is closed")
)

// Errors maps wire codes to the sentinel errors of this package's RPCs, for link.Config.Errors.
func Errors() map[string]error {
	return map[string]error{
		"owner-busy": ErrBusy, "owner-nodump": ErrNoDump, "owner-tenure": ErrAssignmentEpoch, "owner-life": ErrIncarnation, "owner-closed": ErrClosed,
	}
}

// Links is the part of link.Hub that an Owner uses.
type Links interface {
	Ack(s link.Session, n uint64)
	Current(s link.Session) bool
	End(s link.Session)
}

// Config configures an Owner. Name, Index, Links, Broken and FlushLocal are required. For other fields, zero
// selects the default.
type Config struct {
	Name  string // this node's name
	Index indexer.Index
	Links Links
	// Broken notifies a slot's ingest node that a replica here went out of sync and needs a resync. It
	// calls wire.MethodResyncRequest, or notifies this process if peer equals Name. The owner retries until
	// Broken returns nil, the replica no longer needs the resync, or the peer's session ends.
	Broken func(ctx context.Context, peer string, h indexer.Header) error
	// FlushLocal blocks until the index has applied every frame of the slot that NoteLocal admitted.
	FlushLocal func(ctx context.Context, g indexer.GroupID, s indexer.Slot) error
	// MaxDumps limits the number of dumps retained for fetching (default 64), and DumpBytes their total
	// size (default 256 MiB). A dump that would exceed either limit fails with ErrBusy, or with ErrLarge
	// if it does so alone.
	MaxDumps  int
	DumpBytes int64
	// Buffers admits the memory of dumps; nil = unlimited.
	Buffers *buffers.Pool
	// DumpTTL is how long a dump is retained after it was created or last requested (default 30 s).
	DumpTTL time.Duration
	// Checkpoint is the number of payload bytes after which a session flushes and acknowledges. The default
	// of 1 MiB is an eighth of a link's window, so the sender does not stall during the flush.
	Checkpoint int
	Logger     *slog.Logger // nil = slog.Default()
}

func (c Config) withDefaults() Config {
	c.MaxDumps = cmp.Or(c.MaxDumps, 64)
	c.DumpBytes = cmp.Or(c.DumpBytes, 256<<20)
	c.Buffers = cmp.Or(c.Buffers, new(buffers.Pool))
	c.DumpTTL = cmp.Or(c.DumpTTL, 30*time.Second)
	c.Checkpoint = cmp.Or(c.Checkpoint, 1<<20)
	if c.Logger == nil {
		c.Logger = slog.Default()
	}
	return c
}

// Validate returns an error that lists every invalid field.
func (c Config) Validate() error {
	var errs []error
	bad := func(cond bool, what string) {
		if cond {
			errs = append(errs, fmt.Errorf("%w: %s", ErrConfig, what))
		}
	}
	bad(c.Name == "", "Name is empty")
	bad(c.Index == nil, "Index is nil")
	bad(c.Links == nil, "Links is nil")
	bad(c.Broken == nil, "Broken is nil")
	bad(c.FlushLocal == nil, "FlushLocal is nil")
	bad(c.MaxDumps < 0 || c.DumpBytes < 0 || c.DumpTTL < 0 || c.Checkpoint < 0, "negative limit or time")
	return errors.Join(errs...)
}
