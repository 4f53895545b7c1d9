package search

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"log/slog"
	"time"

	"github.com/kvcluster/kvcluster/cluster/replication/receive"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/indexer"
)

// Method is the name of the read RPC between nodes.
const Method = "search.read"

// methodWithTop is a read that also renews the coordinator's top of the owner.
const methodWithTop = "search.top"

// StaleReads selects how a node handles a response whose shard map no lease confirms.
type StaleReads string

// StaleMark returns such a response marked as stale. StaleRefuse returns an error instead.
const (
	StaleMark   StaleReads = "mark"
	StaleRefuse StaleReads = "refuse"
)

// ErrStale is wrapped by the error that Completeness returns under StaleRefuse.
var ErrStale = errors.New("map may be stale")

// Config configures a Search. Zero values of optional fields select the defaults.
type Config struct {
	Name string // this member's name; required
	// Boot is this process's boot ID and must not be 0. Ownership recorded under another boot ID
	// belongs to an earlier process and does not count (rule Q4).
	Boot uint64
	// Deadline limits one request, including all its RPCs and retries. The default of 100 ms is longer
	// than a healthy RPC and shorter than a delay that a gateway would notice.
	Deadline time.Duration
	// Hedge is the delay before a slow RPC is also sent to a second owner, at most half of Deadline.
	// 0 selects the 95th percentile of recent latencies (at least 1 ms), plus the time to send a long
	// request. A negative value selects half of Deadline.
	Hedge time.Duration
	// TServe is the lease duration: the maximum age of the log behind an unmarked response (rule I6).
	// It must be the same on all nodes and longer than three elections. Default 5 s.
	TServe     time.Duration
	StaleReads StaleReads // default StaleMark
	Logger     *slog.Logger
}

// Deps holds the dependencies of a Search. All functions must be safe for concurrent use and must
// return promptly when their context ends.
type Deps struct {
	// View returns the replicated state that this node has applied.
	View func() *state.View
	// Index holds this node's trees.
	Index indexer.Index
	// Owner reports which of this node's replicas are readable.
	Owner Owner
	// Ask starts an RPC with the timeout left. It calls done exactly once, and done does not block.
	// cancel fails an unfinished RPC with the given error. Ask must not retain request.
	Ask func(peer, method string, left time.Duration, request []byte, done func(response []byte, err error)) (cancel func(error))
	// AskBatched is like Ask, but may buffer the request until Flush.
	AskBatched func(peer, method string, left time.Duration, request []byte, done func(response []byte, err error)) (cancel func(error))
	Flush      func()
	// Handle registers the handler for an RPC method. The handler owns the request buffer.
	Handle func(method string, fn func(ctx context.Context, peer string, request []byte) ([]byte, error))
	// HandleQuickly registers a non-blocking handler that is tried first. If it returns false, the
	// regular handler serves the request.
	HandleQuickly func(method string, fn func(peer string, request []byte) (response []byte, ok bool))
	// Alive reports whether a peer is probably reachable. It is only a hint.
	Alive func(peer string) bool
	// Lag returns the age of the oldest frame that this node knows of and has not applied.
	Lag func() time.Duration
	// CaughtUp returns when this node last stopped marking responses for a backlog, or the zero time.
	CaughtUp func() time.Time
	// ReadIndex asks the leader for a log index that covers everything committed before the call.
	ReadIndex func(ctx context.Context) (uint64, error)
	// WaitApplied blocks until this node has applied the log up to index.
	WaitApplied func(ctx context.Context, index uint64) error
	// Peek visits a peer's blocks for one slot incarnation in the given partitions. It fails if one of
	// the peer's replicas is unreadable.
	Peek func(ctx context.Context, peer string, group indexer.GroupID, slot indexer.Slot, incarnation uint64,
		partitions []indexer.PartitionID, visit func(indexer.PartitionID, indexer.Extent) error) error
}

// Owner reports which of this node's replicas are readable.
type Owner interface {
	// Mark returns a token for Unreadable. Call it before reading the trees.
	Mark() uint64
	// Unreadable appends to dst each slot from incarnations whose replica of partition p was out of sync
	// at any time after the mark since, is not current at this moment, or belongs to an assignment epoch
	// later than the map index. Call it after reading the trees. It iterates incarnations at most once.
	Unreadable(dst []indexer.Slot, since, index uint64, g indexer.GroupID, p indexer.PartitionID,
		incarnations iter.Seq2[indexer.Slot, uint64]) []indexer.Slot
	// UnreadableOf is Unreadable for a set of slots.
	UnreadableOf(dst *indexer.SlotSet, since, index uint64, g indexer.GroupID, p indexer.PartitionID,
		wanted indexer.SlotSet, incarnations []*receive.Incarnations)
}

func (c *Config) applyDefaults() {
	if c.Deadline == 0 {
		c.Deadline = 100 * time.Millisecond
	}
	if c.TServe == 0 {
		c.TServe = 5 * time.Second
	}
	if c.StaleReads == "" {
		c.StaleReads = StaleMark
	}
	if c.Logger == nil {
		c.Logger = slog.New(slog.DiscardHandler)
	}
}

// Validate returns all errors in the configuration, after applying the defaults.
func (c Config) Validate() error {
	c.applyDefaults()
	var errs []error
	bad := func(format string, args ...any) { errs = append(errs, fmt.Errorf("search: "+format, args...)) }
	if c.Name == "" || c.Boot == 0 {
		bad("name %q, boot id %d: both are needed", c.Name, c.Boot)
	}
	if c.Deadline < time.Millisecond {
		bad("deadline %v is below 1 ms", c.Deadline)
	}
	if c.TServe < time.Second {
		bad("lease of %v is below 1 s, and so below three elections", c.TServe)
	}
	if c.StaleReads != StaleMark && c.StaleReads != StaleRefuse {
		bad("stale reads %q: want %q or %q", c.StaleReads, StaleMark, StaleRefuse)
	}
	return errors.Join(errs...)
}

func (d Deps) validate() error {
	hasLocal := d.View != nil && d.Index != nil && d.Owner != nil
	hasRPCs := d.Ask != nil && d.AskBatched != nil && d.Flush != nil && d.Peek != nil
	hasHandlers := d.Handle != nil && d.HandleQuickly != nil
	hasCluster := d.Alive != nil && d.ReadIndex != nil && d.WaitApplied != nil
	hasBacklogs := d.Lag != nil && d.CaughtUp != nil
	complete := hasLocal && hasRPCs && hasHandlers && hasCluster && hasBacklogs
	if !complete {
		return errors.New("search: a dependency is missing")
	}
	return nil
}
