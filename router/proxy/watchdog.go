package proxy

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/kvcluster/kvcluster/router/routing"
)

const streamTimeout = 10 * time.Minute

var errSilent = errors.New("the engine stopped responding")

// watchdog cancels an attempt whose engine is silent for too long. Time spent waiting for a
// slow client does not count.
type watchdog struct {
	mu    sync.Mutex
	since time.Time   // zero while the proxy does not wait for the engine
	timer *time.Timer // nil once stopped
}

func (p *Proxy) watch(route *routing.Route, attempt *routing.Attempt, cancel context.CancelCauseFunc) *watchdog {
	limit := p.cfg.ResponseTimeout
	frozenLimit := p.cfg.StallTimeout()
	if limit == 0 && route.Streams() {
		limit = streamTimeout
	}
	interval := p.cfg.ProbeTimeout
	if limit > 0 {
		interval = min(interval, limit/4)
	}
	w := &watchdog{since: time.Now()}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.timer = time.AfterFunc(interval, func() {
		w.mu.Lock()
		defer w.mu.Unlock()
		silence := time.Since(w.since)
		overLimit := limit > 0 && silence > limit
		frozen := silence > frozenLimit && attempt.EngineFrozen()
		switch {
		case w.timer == nil:
		case !w.since.IsZero() && (overLimit || frozen):
			cancel(errSilent)
		default:
			w.timer.Reset(interval)
		}
	})
	return w
}

func (w *watchdog) waiting(forEngine bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.since = time.Time{}
	if forEngine {
		w.since = time.Now()
	}
}

func (w *watchdog) stop() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.timer.Stop()
	w.timer = nil
}
