package local

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"

	"github.com/kvcluster/kvcluster/cluster/internal/watch"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/cluster/stream"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/budget"
	"github.com/kvcluster/kvcluster/indexer/metric"
	"github.com/kvcluster/kvcluster/indexer/sink"
	"github.com/kvcluster/kvcluster/shard"
	"github.com/kvcluster/kvcluster/shard/catalog"
	"github.com/kvcluster/kvcluster/transport"
)

// Config configures a Node.
type Config struct {
	Name   string        // member name
	Boot   uint64        // this process's boot ID in the log; 0 if it need not be checked
	Ingest stream.Config // Layout is taken from the log
}

// Deps holds the dependencies of a Node. Log, Index and Network are required.
type Deps struct {
	Log     Log
	Index   indexer.Index
	Network transport.Network
	Spread  *Spread      // nil for a standalone node
	Logger  *slog.Logger // nil = discard
}

// Spread holds the replication components of a node in a multi-node cluster. Run stops Fanout and Owner
// after ingest.
type Spread struct {
	Fanout   Fanout
	Owner    Owner
	Failover stream.Failover     // adopts slots from other ingest nodes; if nil, they start over
	Cursor   func(stream.Cursor) // sends a slot's cursor to its owners
	Ready    func() bool         // see stream.Deps.Ready
	// AwaitsOwners is stream.Deps.AwaitsOwners.
	AwaitsOwners func() bool
	// Urgent is stream.Deps.Urgent.
	Urgent func(member string) bool
	// Succession is stream.Deps.Succession.
	Succession stream.Succession
	// OwnersUsage is stream.Deps.OwnersUsage.
	OwnersUsage func() ([]budget.Usage, bool)
	// Quiet, if set, is called at shutdown, after ingest has written its last frame and while Fanout and
	// Owner still run.
	Quiet func()
	// ForgetGroup, if set, is called after the purge of each slot whose group has left the catalog.
	ForgetGroup func(indexer.GroupID)
	// Sync, if set, returns once this node has applied all that Raft had committed at the call.
	Sync func(ctx context.Context) error
}

// Fanout sends the frames of this node's ingest to every receiver (package send).
type Fanout interface {
	NewWriter() sink.Writer
	// SetView is called with every view before ingest acts on it.
	SetView(*state.View)
	Run(ctx context.Context) error
}

// Owner holds this node's replicas (package receive).
type Owner interface {
	// Retire ends a slot's incarnation. The owner rejects its further frames and drops its blocks from
	// the index.
	Retire(r catalog.Retired, done func(error))
	Run(ctx context.Context) error
}

// Node runs ingest and keeps it in step with the replicated state. Its methods are safe for concurrent
// use, and may be called before Run.
type Node struct {
	// cfg, deps, log and ingest are immutable after New.
	cfg    Config
	deps   Deps
	log    *slog.Logger
	ingest *stream.Manager
	view   atomic.Pointer[state.View] // latest applied view
	// following serializes follow. It guards followed, purging and, while New runs, ingest.
	following    sync.Mutex
	followed     *state.View              // the last view passed to follow
	changed      watch.Watch              // notified after each view
	batcher      batcher                  // batches proposals; has its own mutex
	purged       purges                   // has its own mutex
	rankHeadroom budget.RankHeadroom      // has its own mutex
	purging      map[catalog.Retired]bool // slots in followed for which purgeRetired has started a purge
	// pending tracks the background goroutines that propose commands. When Run returns, it cancels
	// runCtx by calling end, and waits for them.
	pending sync.WaitGroup
	runCtx  context.Context
	end     context.CancelFunc
}

// New returns a node that does nothing until Run.
func New(cfg Config, deps Deps) (*Node, error) {
	if deps.Log == nil || deps.Index == nil || deps.Network == nil {
		return nil, errors.New("node: log, index and network are required")
	}
	if deps.Logger == nil {
		deps.Logger = slog.New(slog.DiscardHandler)
	}
	n := &Node{
		cfg: cfg, deps: deps, log: deps.Logger.With("component", "node", "node", cfg.Name),
	}
	n.purged.slots = map[catalog.Retired]bool{}
	n.runCtx, n.end = context.WithCancel(context.Background())
	n.batcher.propose, n.batcher.run = deps.Log.Propose, commands{n}.run
	deps.Log.Subscribe(n.onView)
	n.cfg.Ingest.Layout = shard.Layout{Partitions: n.View().Cluster.Partitions}
	newWriter := func() sink.Writer { return sink.Local{Writer: deps.Index.NewWriter()} }
	if deps.Spread != nil {
		newWriter = deps.Spread.Fanout.NewWriter
	}
	in := stream.Deps{Network: deps.Network, Log: commands{n}, NewWriter: newWriter, Bigram: n.recordBigram, Traits: n.recordTraits, Logger: deps.Logger}
	if deps.Spread != nil {
		in.Failover, in.Cursor, in.Ready = deps.Spread.Failover, deps.Spread.Cursor, deps.Spread.Ready
		in.AwaitsOwners = deps.Spread.AwaitsOwners
		in.Urgent = deps.Spread.Urgent
		in.OwnersUsage = deps.Spread.OwnersUsage
		in.Succession = deps.Spread.Succession
	}
	m, err := stream.New(n.cfg.Ingest, in)
	if err != nil {
		return nil, fmt.Errorf("node: %w", err)
	}
	n.following.Lock()
	defer n.following.Unlock()
	n.ingest = m
	n.follow(n.View())
	return n, nil
}

// onView is called by the log with every new view.
func (n *Node) onView(v *state.View) {
	n.rankHeadroom.Note(v.Catalog.NumRanks())
	n.view.Store(v)
	n.following.Lock()
	if n.ingest != nil {
		n.follow(v)
	}
	n.following.Unlock()
	n.changed.Notify()
}

// follow applies a view. The fanout gets it first, so that it knows the receivers before ingest produces
// frames. The caller holds n.following.
func (n *Node) follow(v *state.View) {
	if n.deps.Spread != nil {
		n.deps.Spread.Fanout.SetView(v)
		n.purgeRetired(v)
	}
	n.ingest.Follow(v, n.followed, n.cfg.Name)
	n.followed = v
}

// View returns the replicated state as this node has applied it.
func (n *Node) View() *state.View { return n.view.Load() }

// Layout returns the partitioning of the key space.
func (n *Node) Layout() shard.Layout { return n.cfg.Ingest.Layout }

// Index returns the node's local index.
func (n *Node) Index() indexer.Index { return n.deps.Index }

// Ingest returns the manager of the node's streams.
func (n *Node) Ingest() *stream.Manager { return n.ingest }

// Bigram reports whether a group's engines send EAGLE pages, as seen by this node or recorded in the log.
func (n *Node) Bigram(group uint32) bool {
	if n.ingest.Bigram(indexer.GroupID(group)) {
		return true
	}
	g, ok := n.View().Catalog.GroupByID(group)
	return ok && g.Bigram
}

// Run runs the node until ctx is done or a component returns, and waits for all its goroutines. It stops
// ingest first, so that the fanout can still deliver the last frames.
func (n *Node) Run(ctx context.Context) error {
	defer n.pending.Wait()
	defer n.end()
	if n.cfg.Ingest.Process != nil {
		commands{n}.run(n.publishRankLimit)
	}
	ingestCtx, stopIngest := context.WithCancel(ctx)
	defer stopIngest()
	parts, stopParts := context.WithCancel(context.WithoutCancel(ctx))
	defer stopParts()
	running := 1
	ended := make(chan error, 3)
	go func() {
		defer stopParts()
		err := n.ingest.Run(ingestCtx)
		if sp := n.deps.Spread; sp != nil && sp.Quiet != nil {
			sp.Quiet()
		}
		ended <- err
	}()
	if sp := n.deps.Spread; sp != nil {
		running = 3
		go func() { ended <- sp.Fanout.Run(parts) }()
		go func() { ended <- sp.Owner.Run(parts) }()
	}
	var errs []error
	for ; running > 0; running-- {
		err := <-ended
		stopIngest() // when one component returns, stop the others
		if err != nil && !errors.Is(err, context.Canceled) {
			errs = append(errs, fmt.Errorf("node %s: %w", n.cfg.Name, err))
		}
	}
	return errors.Join(errs...)
}

// propose assigns the command an ID, batches it if possible, and returns a rejection as an error.
func (n *Node) propose(ctx context.Context, c state.Command) (state.Result, error) {
	c.ID = newCommandID()
	propose := n.deps.Log.Propose
	if c.Joins() {
		propose = n.batcher.submit
	}
	r, err := propose(ctx, c)
	if err != nil {
		return r, err
	}
	return r, r.Err()
}

// CollectMetrics implements metric.Source.
func (n *Node) CollectMetrics(out metric.Sink) {
	out.Include(n.ingest)
}
