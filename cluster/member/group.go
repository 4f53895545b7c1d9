package member

import (
	"context"
	"errors"
	"fmt"
	"slices"
)

// group runs the parts of a member and stops them in reverse order of their start, one
// after the other. The first that ends takes the others with it.
type group struct {
	ctx    context.Context // done when the first part has ended, or the caller's is
	cancel context.CancelFunc
	parts  []*part
}

type part struct {
	what  string
	stop  func() error
	ended chan struct{} // nil for a part that is only closed
	err   error         // after ended
}

func newGroup(ctx context.Context) *group {
	g := &group{}
	g.ctx, g.cancel = context.WithCancel(ctx)
	return g
}

// run starts a part, which ends with its context.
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

// onStop closes something when everything that was started after it has ended.
func (g *group) onStop(what string, fn func() error) {
	g.parts = append(g.parts, &part{what: what, stop: fn})
}

// cause returns the error of a part that has ended by itself.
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

// stop ends everything and returns what went wrong.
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
