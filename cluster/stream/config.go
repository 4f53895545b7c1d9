package stream

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"time"

	"github.com/kvcluster/kvcluster/cluster/internal/admission"
	"github.com/kvcluster/kvcluster/indexer/budget"
	"github.com/kvcluster/kvcluster/indexer/ingest"
	"github.com/kvcluster/kvcluster/shard"
)

// LossPolicy selects what happens to a slot that has lost batches irrecoverably while its engine has provably
// not restarted (rule T6).
type LossPolicy uint8

const (
	// ClearOnLoss clears the slot and begins a new incarnation.
	ClearOnLoss LossPolicy = iota
	// KeepOnLoss keeps the claims and flags the slot as degraded: its score can be
	// too high for blocks whose removal was lost.
	KeepOnLoss
)

// String is the flag and metric value.
func (p LossPolicy) String() string {
	if p == KeepOnLoss {
		return "keep"
	}
	return "clear"
}

// Config configures a Manager. For every field except Layout, the zero value selects the default.
type Config struct {
	Loops  int          // goroutines that read engine sockets; default 1
	Layout shard.Layout // how chains map to partitions
	OnLoss LossPolicy

	HighWater  int   // receive high-water mark of a subscription, in messages; 0 = the transport's default
	MaxMessage int64 // largest ZeroMQ frame of a message, in bytes; 0 = the transport's default

	// BufferBatches and BufferBytes limit the batches buffered by one stream, or by one slot that waits for
	// an incarnation. Overflowing batches are dropped and counted, and a stream then replays them.
	// LoopBufferBytes limits the sum of all buffers of one loop.
	BufferBatches   int   // default 16,384
	BufferBytes     int64 // default 32 MiB
	LoopBufferBytes int64 // default 256 MiB

	ReplayTimeout  time.Duration // a replay attempt ends after this long without progress; default 3 s
	ReplayAttempts int           // attempts without progress before giving up; default 3

	// ProbeAfter is how long a stream with a replay endpoint may be idle before it is probed for lost
	// batches (rule T5). Further probes wait four times as long, or longer on a node with many streams, but at
	// most ProbeMax. A negative value disables probes. Defaults 5 s and 5 min.
	ProbeAfter, ProbeMax time.Duration

	MaxRanks int // limit of ranks per source, including discovered ones; default 1,024

	// RestartBackoff delays a slot's second new incarnation in a row. The delay doubles up to
	// RestartBackoffMax, and is reset after RestartBackoffMax without a restart. Defaults 1 s and 60 s.
	RestartBackoff, RestartBackoffMax time.Duration
	// RetryMin and RetryMax bound the backoff for repeating log commands and reopening sockets; defaults
	// 500 ms and 30 s. A command without a response is repeated after LogTimeout; default 10 s.
	RetryMin, RetryMax, LogTimeout time.Duration

	// AdoptTimeout limits the wait for Failover.Adopt; default 30 s. CursorEvery is the interval at which
	// each slot's Cursor is sent to the owners; default 1 s.
	AdoptTimeout, CursorEvery time.Duration

	// CatchUpTimeout is the catch-up timeout after a failover. It limits how long a rank stays marked as
	// catching up while its engine does not respond to replays; default 10 s.
	CatchUpTimeout time.Duration

	// DeadAfter is how long the blocks of a disconnected worker still count in scores; default 30 s,
	// negative = forever.
	DeadAfter time.Duration

	// HashSeed is the PYTHONHASHSEED that healing tries before vLLM's default seed and small numbers, for
	// workers registered without one; default "0".
	HashSeed string

	Tick time.Duration // resolution of all timeouts; default 200 ms

	// Limits of each translator (see translate.Config); 0 = the translator's default.
	MaxOrphanBlocks, MaxTainted, MaxBlocks int

	// OrphanBytes limits the memory of one source's orphans, which are blocks with an unknown parent.
	// AllOrphanBytes limits the sum over all sources. At a limit, the translator that adds orphans drops
	// its own oldest ones. Defaults 64 MiB and 512 MiB, or less within a memory budget.
	OrphanBytes, AllOrphanBytes int64

	// Process measures the memory budget that Manager.KeepBudget enforces; nil = none. IndexLimit is the index's
	// own limit in bytes, if it has one.
	Process    budget.Process
	IndexLimit uint64

	// DynamoCaller recovers events from Dynamo's workers. It is normally a *dynamo.Caller; nil = none.
	DynamoCaller DynamoCaller
	// PoolTransport reaches the HTTP addresses of Mooncake masters; nil = direct connections.
	PoolTransport http.RoundTripper
	// PoolPort is the HTTP port to try on the host of a master that is registered without its HTTP address; 0 = try
	// none.
	PoolPort uint16
	// PoolDial connects to a master's RPC port, which can confirm the objects of the tenants that its HTTP API does not
	// list; nil = those objects are not confirmed.
	PoolDial func(ctx context.Context, network, address string) (net.Conn, error)
	// Inspector asks engines at their serving URLs for what their events do not show; nil = none is asked.
	Inspector Inspector
	// Watch asks the same servers for changes that no event announces; nil = none is asked.
	Watch WatchFunc

	// Admission has the node's pressure, and is shared with the node's other components. The default is a new one that
	// only this Manager uses.
	Admission *admission.Node
}

// positive gives a setting its default if it is 0, and returns an error if it is negative.
func positive[T int | int64 | time.Duration](name string, v *T, def T) error {
	*v = cmp.Or(*v, def)
	if *v <= 0 {
		return fmt.Errorf("ingest config: %s is %d, must be above 0", name, *v)
	}
	return nil
}

func atLeast(name string, v time.Duration, of string, min time.Duration) error {
	if v < min {
		return fmt.Errorf("ingest config: %s is %v, must be at least %s (%v)", name, v, of, min)
	}
	return nil
}

// complete applies the defaults and reports all invalid values.
func (c *Config) complete() error {
	c.ProbeAfter = cmp.Or(c.ProbeAfter, 5*time.Second)
	c.ProbeMax = cmp.Or(c.ProbeMax, 5*time.Minute)
	c.RestartBackoffMax = cmp.Or(c.RestartBackoffMax, 60*time.Second)
	c.RetryMax = cmp.Or(c.RetryMax, 30*time.Second)
	c.DeadAfter = cmp.Or(c.DeadAfter, 30*time.Second)
	c.HashSeed = cmp.Or(c.HashSeed, ingest.DefaultHashSeed)
	c.Admission = cmp.Or(c.Admission, new(admission.Node))
	errs := []error{
		positive("Loops", &c.Loops, 1),
		positive("Layout.Partitions", new(int64(c.Layout.Partitions)), 0),
		positive("BufferBatches", &c.BufferBatches, 16_384),
		positive("BufferBytes", &c.BufferBytes, 32<<20),
		positive("LoopBufferBytes", &c.LoopBufferBytes, 256<<20),
		positive("OrphanBytes", &c.OrphanBytes, 64<<20),
		positive("AllOrphanBytes", &c.AllOrphanBytes, 512<<20),
		positive("ReplayTimeout", &c.ReplayTimeout, 3*time.Second),
		positive("ReplayAttempts", &c.ReplayAttempts, 3),
		positive("MaxRanks", &c.MaxRanks, 1024),
		positive("RestartBackoff", &c.RestartBackoff, time.Second),
		positive("RetryMin", &c.RetryMin, 500*time.Millisecond),
		positive("LogTimeout", &c.LogTimeout, 10*time.Second),
		positive("AdoptTimeout", &c.AdoptTimeout, 30*time.Second),
		positive("CursorEvery", &c.CursorEvery, time.Second),
		positive("CatchUpTimeout", &c.CatchUpTimeout, 10*time.Second),
		positive("Tick", &c.Tick, 200*time.Millisecond),
	}
	errs = append(errs, atLeast("RestartBackoffMax", c.RestartBackoffMax, "RestartBackoff", c.RestartBackoff))
	errs = append(errs, atLeast("RetryMax", c.RetryMax, "RetryMin", c.RetryMin))
	if c.ProbeAfter > 0 {
		errs = append(errs, atLeast("ProbeMax", c.ProbeMax, "ProbeAfter", c.ProbeAfter))
	}
	if c.OnLoss > KeepOnLoss {
		errs = append(errs, fmt.Errorf("ingest config: OnLoss is %d", c.OnLoss))
	}
	return errors.Join(errs...)
}

// Validate applies the defaults to a copy of c and reports all invalid values.
func (c Config) Validate() error { return c.complete() }
