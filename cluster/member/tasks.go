package member

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/kvcluster/kvcluster/transport"
)

// componentGroup runs a member's components, and stops them one at a time in reverse start order. Only the
// goroutine of Member.Run calls its methods.
type componentGroup struct {
	ctx    context.Context
	cancel context.CancelFunc
	parts  []*component // in start order
}

// component is one component of a group.
type component struct {
	name  string // for error messages
	stop  func() error
	ended chan struct{} // closed when the component returns; nil for one added by OnStop
	err   error         // the component's result; valid once ended is closed
}

// newComponentGroup returns an empty group that ends with ctx.
func newComponentGroup(ctx context.Context) *componentGroup {
	g := &componentGroup{}
	g.ctx, g.cancel = context.WithCancel(ctx)
	return g
}

// Context is done when any component has returned, or the context of newComponentGroup is done.
func (g *componentGroup) Context() context.Context { return g.ctx }

// Run starts a component. Its context is cancelled only when Stop reaches it.
func (g *componentGroup) Run(name string, fn func(context.Context) error) {
	ctx, cancel := context.WithCancel(context.WithoutCancel(g.ctx))
	p := &component{name: name, ended: make(chan struct{})}
	p.stop = func() error {
		cancel()
		<-p.ended
		return p.err
	}
	g.parts = append(g.parts, p)
	go func() {
		defer g.cancel()
		defer close(p.ended)
		p.err = fn(ctx)
	}()
}

// OnStop registers fn to run after all components that are added later have stopped.
func (g *componentGroup) OnStop(name string, fn func() error) {
	g.parts = append(g.parts, &component{name: name, stop: fn})
}

// Defer is OnStop for a function that cannot fail.
func (g *componentGroup) Defer(fn func()) {
	g.OnStop("", func() error {
		fn()
		return nil
	})
}

// Cause returns the error of a component that has already failed, or nil.
func (g *componentGroup) Cause() error {
	for _, p := range g.parts {
		select {
		case <-p.ended:
			if p.err != nil {
				return fmt.Errorf("%s: %w", p.name, p.err)
			}
		default:
		}
	}
	return nil
}

// Stop stops all components and returns their errors.
func (g *componentGroup) Stop() error {
	g.cancel()
	var errs []error
	for _, p := range slices.Backward(g.parts) {
		if err := p.stop(); err != nil && !errors.Is(err, context.Canceled) {
			errs = append(errs, fmt.Errorf("%s: %w", p.name, err))
		}
	}
	return errors.Join(errs...)
}

// backgroundWork runs the short-lived work of a member's components. It is safe for concurrent use.
type backgroundWork struct {
	ctx     context.Context
	cancel  context.CancelFunc
	pending sync.WaitGroup
}

// newBackgroundWork returns a backgroundWork. The caller must stop it.
func newBackgroundWork() *backgroundWork {
	ctx, cancel := context.WithCancel(context.Background())
	return &backgroundWork{ctx: ctx, cancel: cancel}
}

// Context is cancelled by Stop.
func (b *backgroundWork) Context() context.Context { return b.ctx }

// Go runs fn on a new goroutine. fn must return when its context is done.
func (b *backgroundWork) Go(fn func(context.Context)) {
	b.pending.Go(func() { fn(b.ctx) })
}

// Stop cancels all work and waits for it.
func (b *backgroundWork) Stop() {
	b.cancel()
	b.pending.Wait()
}

// pollEvery is the interval of the components' polls.
const pollEvery = time.Second

// nextPoll waits for the next poll, or returns false when ctx ends. All polls coincide, so an idle node wakes once.
func nextPoll(ctx context.Context) bool {
	return transport.Sleep(ctx, transport.UntilNextRound(time.Now(), pollEvery)) == nil
}
