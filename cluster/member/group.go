package member

import (
	"context"
	"errors"
	"fmt"
	"slices"
)

// group runs a member's components, and stops them one at a time in reverse start order. Only the
// goroutine of Member.Run calls its methods.
type group struct {
	ctx    context.Context // done when any component has returned, or the caller's context is done
	cancel context.CancelFunc
	parts  []*part // in start order
}

// part is one component of a group.
type part struct {
	what  string // name, for error messages
	stop  func() error
	ended chan struct{} // closed when the component returns; nil for one added by onStop
	err   error         // the component's result; valid once ended is closed
}

func newGroup(ctx context.Context) *group {
	g := &group{}
	g.ctx, g.cancel = context.WithCancel(ctx)
	return g
}

// run starts a component. Its context is cancelled only when stop reaches it.
func (g *group) run(what string, fn func(context.Context) error) {
	ctx, cancel := context.WithCancel(context.WithoutCancel(g.ctx))
	p := &part{what: what, ended: make(chan struct{})}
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

// onStop registers fn to run after all components that are added later have stopped.
func (g *group) onStop(what string, fn func() error) {
	g.parts = append(g.parts, &part{what: what, stop: fn})
}

// cause returns the error of a component that has already failed, or nil.
func (g *group) cause() error {
	for _, p := range g.parts {
		select {
		case <-p.ended:
			if p.err != nil {
				return fmt.Errorf("%s: %w", p.what, p.err)
			}
		default:
		}
	}
	return nil
}

// stop stops all components and returns their errors.
func (g *group) stop() error {
	g.cancel()
	var errs []error
	for _, p := range slices.Backward(g.parts) {
		if err := p.stop(); err != nil && !errors.Is(err, context.Canceled) {
			errs = append(errs, fmt.Errorf("%s: %w", p.what, err))
		}
	}
	return errors.Join(errs...)
}
