package client

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"time"
)

// frozenAfter is how long a node may leave a health check unanswered while another node answers.
const frozenAfter = 2 * time.Second

var errFrozen = errors.New("it does not respond to a health check, and another node does")

// attemptUnlessFrozen ends an attempt early if its node is frozen. A short timeout would not do, because a healthy
// node may take long for a dump or a commit.
func (c *Client) attemptUnlessFrozen(ctx context.Context, at uint32, r call, out any) error {
	return c.attemptUnless(ctx, at, r, out, c.isFrozen)
}

func (c *Client) attemptUnless(ctx context.Context, at uint32, r call, out any, isFrozen func(context.Context, uint32) bool) error {
	deadline, bounded := ctx.Deadline()
	shortDeadline := bounded && time.Until(deadline) <= frozenAfter
	shortTimeout := c.timeout > 0 && c.timeout <= frozenAfter
	if shortDeadline || shortTimeout {
		return c.attempt(ctx, at, r, out)
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer time.AfterFunc(checkEvery, func() {
		for !isFrozen(ctx, at) {
			select {
			case <-ctx.Done():
				return
			case <-time.After(checkEvery):
			}
		}
		cancel(errFrozen)
	}).Stop()
	err := c.attempt(ctx, at, r, out)
	if errors.Is(err, ErrNoServer) && errors.Is(context.Cause(ctx), errFrozen) {
		return fmt.Errorf("%w at %s: %w", ErrNoServer, c.bases[at], errFrozen)
	}
	return err
}

// isFrozen reports whether a health check of a node times out, while another node responds. A node that refuses
// connections is not frozen: it may be finishing its requests before it exits.
func (c *Client) isFrozen(ctx context.Context, at uint32) bool {
	ctx, cancel := context.WithTimeout(ctx, frozenAfter)
	defer cancel()
	other := false
	probes := c.probeAll(ctx)
	for range c.bases {
		p := <-probes
		if p.at == at && ctx.Err() == nil {
			return false
		}
		other = other || p.at != at && p.responded
	}
	return other
}

type probe struct {
	at        uint32
	responded bool
}

// probeAll requests the health of every node at once, and sends one result for each. Any status is a response.
func (c *Client) probeAll(ctx context.Context) <-chan probe {
	results := make(chan probe, len(c.bases))
	for at := range uint32(len(c.bases)) {
		go func() {
			err := c.once(ctx, at, call{method: http.MethodGet, path: "/health"}, nil)
			results <- probe{at, !errors.Is(err, ErrNoServer)}
		}()
	}
	return results
}

// checkEvery is both the minimum time between two checks and the timeout of each probe.
const checkEvery = time.Second

// avoidIsolated reacts to a partial or stale response of a node. If that node is isolated and
// another is healthy, later calls go to the other. The check runs in the background, because
// the other nodes may be dead and a marked response is better than a late one.
func (c *Client) avoidIsolated(at uint32, response http.Header) {
	marked := response.Get("X-Kvcluster-Stale") != "" || response.Get("X-Kvcluster-Partial") != ""
	if !marked || len(c.bases) < 2 || !c.checking.CompareAndSwap(false, true) {
		return
	}
	go func() {
		defer time.AfterFunc(checkEvery, func() { c.checking.Store(false) })
		n := uint32(len(c.bases))
		for i := range n {
			if next := (at + i) % n; c.hasQuorum(next) {
				c.at.CompareAndSwap(at, next)
				return
			}
		}
	}()
}

// hasQuorum reports whether a node is ready and part of a quorum.
func (c *Client) hasQuorum(at uint32) bool {
	ctx, cancel := context.WithTimeout(context.Background(), checkEvery)
	defer cancel()
	return c.once(ctx, at, call{method: http.MethodGet, path: "/ready?check=quorum"}, nil) == nil
}
