package proxy

import (
	"context"
	"errors"
	"io"
	"sync"
	"time"

	"github.com/kvcluster/kvcluster/router/routing"
	"github.com/kvcluster/kvcluster/router/routing/scan"
)

// A stream is held back for its first event within these bounds. A refusal comes at once, and a
// client should not wait for its headers throughout a long prefill.
const (
	maxHold = 2 * time.Second
	maxHeld = 64 << 10
)

// response shows an engine's response to the attempt on its way to the client.
type response struct {
	io.ReadCloser
	attempt  *routing.Attempt
	watchdog *watchdog
	err      error // of the last read

	held    []byte     // observed, but not yet passed on
	pending chan chunk // the result of a read that outlasted the hold; nil without one
}

type chunk struct {
	data []byte
	err  error
}

// refuses holds an event stream back until it shows whether the engine admitted the request.
// SGLang refuses with status 200 and an error as the first event.
func (r *response) refuses() bool {
	timeout := time.NewTimer(maxHold)
	defer timeout.Stop()
	for r.undecided() && r.err == nil && len(r.held) < maxHeld {
		result := make(chan chunk, 1)
		go func() {
			data := make([]byte, 2<<10)
			n, err := r.ReadCloser.Read(data) // closing the response ends it
			result <- chunk{data[:n], err}
		}()
		select {
		case c := <-result:
			r.hold(c)
		case <-timeout.C:
			r.pending = result
			return false
		}
	}
	return r.attempt.Opening() == scan.Refused
}

func (r *response) undecided() bool {
	opening := r.attempt.Opening()
	return opening == scan.Pending || opening == scan.Announced
}

func (r *response) hold(c chunk) {
	r.observe(c)
	r.held = append(r.held, c.data...)
}

func (r *response) observe(c chunk) {
	r.attempt.Observe(c.data)
	r.err = c.err
	if errors.Is(c.err, io.EOF) { // before the client can send its next request
		r.attempt.End(routing.Completed, nil)
	}
}

func (r *response) Read(p []byte) (n int, err error) {
	r.watchdog.waiting(true)
	defer r.watchdog.waiting(false)
	r.attempt.AwaitsClient(false)
	defer r.attempt.AwaitsClient(true)
	if len(r.held) == 0 && r.pending != nil {
		r.hold(<-r.pending)
		r.pending = nil
	}
	if len(r.held) > 0 {
		n = copy(p, r.held)
		r.held = r.held[n:]
		if len(r.held) == 0 {
			r.held = nil
		}
		return n, nil
	}
	if r.err == nil {
		n, err = r.ReadCloser.Read(p)
		r.observe(chunk{p[:n], err})
	}
	return n, r.err
}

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
