package routing

import (
	"context"
	"errors"
	"hash/maphash"
	"slices"
	"sync"
	"time"

	"github.com/kvcluster/kvcluster/cmd/internal/routing/engineapi"
)

const (
	// Requests for unlisted names make the core read at most sweepSize model lists a second.
	sweepSize = 64
	// maxServedNames bounds the names that engines serve without listing them.
	maxServedNames = 1 << 10
)

// relistLocked reads an engine's models in the background.
func (c *Core) relistLocked(e *engine) {
	if e.listing || e.ctx.Err() != nil {
		return
	}
	e.listing, e.listed = true, c.now()
	c.running.Go(func() {
		c.listModels(e)
		c.mu.Lock()
		defer c.mu.Unlock()
		e.listing = false
	})
}

func (c *Core) listModels(e *engine) {
	ctx, cancel := context.WithTimeout(recordAddress(e.ctx, e), 2*c.cfg.ProbeTimeout)
	defer cancel()
	cards, err := c.api(e, c.EngineAuthorization()).Models(ctx)
	if err != nil {
		if e.ctx.Err() == nil && !errors.Is(err, engineapi.ErrNoResponse) { // the probe reports that
			c.warn("cannot list an engine's models; its LoRA adapters may be unroutable; check --engine-key-file", "error", err)
		}
		return
	}
	before := *e.cards.Swap(&cards)
	same := slices.EqualFunc(before, cards, func(a, b engineapi.Model) bool {
		return a.ID == b.ID && a.Parent == b.Parent && a.Owner == b.Owner && a.MaxTokens == b.MaxTokens
	})
	if !same {
		if len(before) > 0 {
			c.recheck(e)
		}
		c.listing.outdated.Store(true)
		select {
		case c.relisted <- struct{}{}:
		default:
		}
	}
}

// lookFor waits until model lists have been read again, because an engine may have loaded an
// adapter of that name. It returns at once for a name that engines serve without listing it.
func (c *Core) lookFor(ctx context.Context, name string) {
	c.mu.Lock()
	_, served := c.servedNames.Get(maphash.String(c.seed, name))
	if c.nextSweep == nil {
		c.nextSweep = make(chan struct{})
	}
	done := c.nextSweep
	c.mu.Unlock()
	if served {
		return
	}
	select {
	case c.sweepWanted <- struct{}{}:
	default:
	}
	select {
	case <-done:
	case <-ctx.Done():
	case <-time.After(c.cfg.ProbeTimeout):
	}
}

// sweep serves lookFor. In a large fleet, successive sweeps take the engines in turn.
func (c *Core) sweep(ctx context.Context) {
	for next := 0; ; {
		select {
		case <-ctx.Done():
			return
		case <-c.sweepWanted:
		}
		var engines []*engine
		c.mu.Lock()
		done, all := c.nextSweep, c.fleet.Load().servers
		for range min(len(all), sweepSize) {
			if next++; all[next%len(all)].health.standing(c.now()) == inService {
				engines = append(engines, all[next%len(all)])
			}
		}
		c.nextSweep = nil
		c.mu.Unlock()
		if done == nil {
			continue
		}
		c.listAll(engines)
		c.rebuild()
		close(done)
		sleep(ctx, time.Duration(len(engines))*time.Second/sweepSize)
	}
}

// listAll does not wait long for a slow engine, whose list takes effect when it arrives.
func (c *Core) listAll(engines []*engine) {
	var lists sync.WaitGroup
	for _, e := range engines {
		lists.Go(func() { c.listModels(e) })
	}
	done := make(chan struct{})
	c.running.Go(func() {
		lists.Wait()
		close(done)
	})
	select {
	case <-done:
	case <-time.After(c.cfg.ProbeTimeout / 4):
	}
}
