// Package tasks runs the goroutines of a member, and ensures that none outlives it.
package tasks

import (
	"context"
	"sync"
	"time"

	"github.com/kvcluster/kvcluster/transport"
)

// Background runs the short-lived work of a member's components. It is safe for concurrent use.
type Background struct {
	ctx     context.Context
	cancel  context.CancelFunc
	pending sync.WaitGroup
}

// NewBackground returns a Background. The caller must stop it.
func NewBackground() *Background {
	ctx, cancel := context.WithCancel(context.Background())
	return &Background{ctx: ctx, cancel: cancel}
}

// Context is cancelled by Stop.
func (b *Background) Context() context.Context { return b.ctx }

// Go runs fn on a new goroutine. fn must return when its context is done.
func (b *Background) Go(fn func(context.Context)) {
	b.pending.Go(func() { fn(b.ctx) })
}

// Stop cancels all work and waits for it.
func (b *Background) Stop() {
	b.cancel()
	b.pending.Wait()
}

// PollEvery is the interval of the components' polls.
const PollEvery = time.Second

// NextPoll waits for the next poll, or returns false when ctx ends. All polls coincide, so an idle node wakes once.
func NextPoll(ctx context.Context) bool {
	return transport.Sleep(ctx, transport.UntilNextRound(time.Now(), PollEvery)) == nil
}
