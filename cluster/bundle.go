package cluster

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/kvcluster/kvcluster/cluster/state"
)

// bundle carries commands to the log together: what is asked for while an entry is on its
// way goes with the next one. So a thousand workers that go at the same time, or a hundred
// sources that were taken over, cost a few entries and as many views, and one command alone
// waits for nothing.
type bundle struct {
	propose func(ctx context.Context, c state.Command) (state.Result, error)
	run     func(fn func(ctx context.Context)) // in a goroutine that ends with the node
	mu      struct {
		sync.Mutex
		waiting []asked
		busy    bool // carry runs
	}
}

// asked is a command and who waits for its outcome.
type asked struct {
	command state.Command
	outcome chan outcome // takes one
}

type outcome struct {
	result state.Result
	err    error
}

// maxBundle bounds the commands of one entry: they have some 100 bytes each, and the log
// writes and sends entries whole.
const maxBundle = 1024

// An entry with a crowd of commands is followed by a rest, in which more of that crowd arrive: else the
// faster the log is, the more entries and views the same crowd costs.
const (
	crowd     = 10
	crowdRest = 25 * time.Millisecond
)

// ask proposes a command that may be part of a batch. When ctx is done its outcome is not
// known.
func (b *bundle) ask(ctx context.Context, c state.Command) (state.Result, error) {
	a := asked{c, make(chan outcome, 1)}
	b.mu.Lock()
	b.mu.waiting = append(b.mu.waiting, a)
	idle := !b.mu.busy
	b.mu.busy = true
	b.mu.Unlock()
	if idle {
		b.run(b.carry)
	}
	select {
	case o := <-a.outcome:
		return o.result, o.err
	case <-ctx.Done():
		return state.Result{}, ctx.Err()
	}
}

// carry proposes what waits until nothing does.
func (b *bundle) carry(ctx context.Context) {
	for {
		b.mu.Lock()
		n := min(len(b.mu.waiting), maxBundle)
		all := b.mu.waiting[:n:n]
		b.mu.waiting = b.mu.waiting[n:]
		b.mu.busy = n > 0
		b.mu.Unlock()
		if n == 0 {
			return
		}
		b.together(ctx, all)
		if n >= crowd {
			time.Sleep(crowdRest)
		}
	}
}

var errParts = errors.New("the log has not told the outcome of every command of a batch")

// together proposes commands as one entry and tells each its outcome.
func (b *bundle) together(ctx context.Context, all []asked) {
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
