package local

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// commandTimeout limits one proposal. Ingest retries a failed command with backoff.
const commandTimeout = 10 * time.Second

// commands implements stream.Log. It is asynchronous, because a command takes a Raft round trip and
// ingest's loops must not block.
type commands struct{ n *Node }

// run starts fn on a goroutine whose context ends with the node.
func (c commands) run(fn func(ctx context.Context)) {
	c.n.pending.Go(func() { fn(c.n.runCtx) })
}

func (c commands) propose(cmd state.Command, done func(error)) {
	c.run(func(ctx context.Context) {
		ctx, cancel := context.WithTimeout(ctx, commandTimeout)
		defer cancel()
		_, err := c.n.propose(ctx, cmd)
		done(err)
	})
}

// retryDelay is the delay before a failed background operation is retried.
const retryDelay = time.Second

// recordBigram commits that a group's engines send EAGLE pages, and retries until it succeeds. Until then,
// queries on other nodes do not match those blocks.
func (n *Node) recordBigram(group indexer.GroupID) {
	id := uint32(group)
	n.proposeUntilCommitted(state.Command{Bigram: &id})
}

func (n *Node) recordTraits(group indexer.GroupID, t catalog.Traits) {
	n.proposeUntilCommitted(state.Command{Learn: &state.Learn{Group: uint32(group), Traits: t}})
}

// proposeUntilCommitted retries a command about a group in the background.
func (n *Node) proposeUntilCommitted(cmd state.Command) {
	n.retry("record a group's traits", func(ctx context.Context) error {
		ctx, cancel := context.WithTimeout(ctx, commandTimeout)
		defer cancel()
		if _, err := n.propose(ctx, cmd); !errors.Is(err, catalog.ErrNotFound) { // the group disappears with its last worker
			return err
		}
		return nil
	})
}

// retry calls attempt in the background until it succeeds or the node ends.
func (n *Node) retry(what string, attempt func(context.Context) error) {
	commands{n}.run(func(ctx context.Context) {
		for err := attempt(ctx); err != nil && ctx.Err() == nil; err = attempt(ctx) {
			n.log.Warn("cannot "+what+"; trying again", "error", err)
			select {
			case <-ctx.Done():
				return
			case <-time.After(retryDelay):
			}
		}
	})
}

// NewIncarnation implements stream.Log.
func (c commands) NewIncarnation(worker string, rank uint32, incarnation, epoch uint64, done func(error)) {
	c.propose(state.Command{NewIncarnation: &state.NewIncarnation{Worker: worker, Rank: rank, Incarnation: incarnation, AssignmentEpoch: epoch}}, done)
}

// CaughtUp implements stream.Log.
func (c commands) CaughtUp(worker string, rank uint32, incarnation, epoch uint64, done func(error)) {
	c.propose(state.Command{CaughtUp: &state.CaughtUp{Worker: worker, Rank: rank, Incarnation: incarnation, AssignmentEpoch: epoch}}, done)
}

func (c commands) SetCondition(worker string, rank uint32, incarnation, epoch uint64, s catalog.Condition, done func(error)) {
	c.propose(state.Command{Condition: &state.SetCondition{Worker: worker, Rank: rank, Incarnation: incarnation, AssignmentEpoch: epoch, Condition: s}}, done)
}

func (c commands) SetDoubts(d state.SetDoubts, done func(error)) {
	c.propose(state.Command{Doubts: &d}, done)
}

func (c commands) AdvanceHandover(step state.AdvanceHandover, done func(error)) {
	c.propose(state.Command{Handover: &step}, done)
}

// Discover implements stream.Log.
func (c commands) Discover(source uint64, rank uint32, done func(error)) {
	c.run(func(ctx context.Context) {
		ctx, cancel := context.WithTimeout(ctx, commandTimeout)
		defer cancel()
		done(c.n.discover(ctx, source, rank))
	})
}

func (n *Node) discover(ctx context.Context, source uint64, rank uint32) error {
	if s, ok := n.View().Catalog.Source(source); ok {
		if err := n.admitRank(ctx, s.Worker, rank); err != nil {
			return err
		}
	}
	_, err := n.propose(ctx, state.Command{Discover: &state.Discover{Source: source, Rank: rank}})
	return err
}

// Purged implements stream.Log. It drops the slot's remaining blocks from the index, and then commits
// the purge.
func (c commands) Purged(r catalog.Retired, done func(error)) {
	c.run(func(ctx context.Context) { done(c.n.purgeSlot(ctx, r)) })
}

// batcher combines concurrent commands into log entries. Commands that are submitted while an entry is
// being committed go into the next one. Removing a thousand workers or failing over a hundred streams
// therefore costs only a few entries and views. A single command is proposed without delay.
type batcher struct {
	propose func(ctx context.Context, c state.Command) (state.Result, error) // immutable
	run     func(fn func(ctx context.Context))                               // starts fn on a goroutine that ends with the node; immutable
	mu      struct {
		sync.Mutex
		waiting []pendingCommand // commands not yet proposed, in order
		busy    bool             // a flush goroutine is running
	}
}

// pendingCommand is a submitted command and the channel for its outcome.
type pendingCommand struct {
	command state.Command
	outcome chan outcome // capacity 1, so flush never blocks on a caller that has left
}

type outcome struct {
	result state.Result
	err    error
}

// maxBatchCommands limits the commands in one entry. Each takes about 100 bytes, and the log writes and
// sends an entry as a whole.
const maxBatchCommands = 1024

// After an entry with at least burstSize commands, the batcher waits burstDelay for more of the burst.
// Without the delay, a faster log would spend more entries and views on the same burst.
const (
	burstSize  = 10
	burstDelay = 25 * time.Millisecond
)

// submit proposes a command, possibly in a batch, and waits for the outcome. If ctx ends first, the command
// may still be applied.
func (b *batcher) submit(ctx context.Context, c state.Command) (state.Result, error) {
	a := pendingCommand{c, make(chan outcome, 1)}
	b.mu.Lock()
	b.mu.waiting = append(b.mu.waiting, a)
	idle := !b.mu.busy
	b.mu.busy = true
	b.mu.Unlock()
	if idle {
		b.run(b.flush)
	}
	select {
	case o := <-a.outcome:
		return o.result, o.err
	case <-ctx.Done():
		return state.Result{}, ctx.Err()
	}
}

// flush proposes the waiting commands until none is left.
func (b *batcher) flush(ctx context.Context) {
	for {
		b.mu.Lock()
		n := min(len(b.mu.waiting), maxBatchCommands)
		all := b.mu.waiting[:n:n]
		b.mu.waiting = b.mu.waiting[n:]
		b.mu.busy = n > 0
		b.mu.Unlock()
		if n == 0 {
			return
		}
		b.proposeBatch(ctx, all)
		if n >= burstSize {
			time.Sleep(burstDelay)
		}
	}
}

var errParts = errors.New("the log has not told the outcome of every command of a batch")

// proposeBatch proposes commands as one entry and delivers each command's outcome.
func (b *batcher) proposeBatch(ctx context.Context, all []pendingCommand) {
	ctx, cancel := context.WithTimeout(ctx, commandTimeout)
	defer cancel()
	if len(all) == 1 {
		r, err := b.propose(ctx, all[0].command)
		all[0].outcome <- outcome{r, err}
		return
	}
	var c state.Command
	for _, a := range all {
		c.Batch = append(c.Batch, a.command)
	}
	r, err := b.propose(ctx, c)
	if err == nil && len(r.Parts) != len(all) {
		err = errParts
	}
	for i, a := range all {
		if err != nil {
			a.outcome <- outcome{err: err}
		} else {
			a.outcome <- outcome{result: r.Parts[i]}
		}
	}
}
