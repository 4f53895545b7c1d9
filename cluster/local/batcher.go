package local

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/kvcluster/kvcluster/cluster/state"
)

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
