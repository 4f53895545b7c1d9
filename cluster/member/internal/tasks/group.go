package tasks

import (
	"context"
	"errors"
	"fmt"
	"slices"
)

// Group runs a member's components, and stops them one at a time in reverse start order. Only the
// goroutine of Member.Run calls its methods.
type Group struct {
	ctx    context.Context
	cancel context.CancelFunc
	parts  []*part // in start order
}

// part is one component of a group.
type part struct {
	name  string // for error messages
	stop  func() error
	ended chan struct{} // closed when the component returns; nil for one added by OnStop
	err   error         // the component's result; valid once ended is closed
}

// NewGroup returns an empty group that ends with ctx.
func NewGroup(ctx context.Context) *Group {
	g := &Group{}
	g.ctx, g.cancel = context.WithCancel(ctx)
	return g
}

// Context is done when any component has returned, or the context of NewGroup is done.
func (g *Group) Context() context.Context { return g.ctx }

// Run starts a component. Its context is cancelled only when Stop reaches it.
func (g *Group) Run(name string, fn func(context.Context) error) {
	ctx, cancel := context.WithCancel(context.WithoutCancel(g.ctx))
	p := &part{name: name, ended: make(chan struct{})}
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
func (g *Group) OnStop(name string, fn func() error) {
	g.parts = append(g.parts, &part{name: name, stop: fn})
}

// Defer is OnStop for a function that cannot fail.
func (g *Group) Defer(fn func()) {
	g.OnStop("", func() error {
		fn()
		return nil
	})
}

// Cause returns the error of a component that has already failed, or nil.
func (g *Group) Cause() error {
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
func (g *Group) Stop() error {
	g.cancel()
	var errs []error
	for _, p := range slices.Backward(g.parts) {
		if err := p.stop(); err != nil && !errors.Is(err, context.Canceled) {
			errs = append(errs, fmt.Errorf("%s: %w", p.name, err))
		}
	}
	return errors.Join(errs...)
}
