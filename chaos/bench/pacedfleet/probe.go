package pacedfleet

import (
	"slices"
	"time"
)

// evictedTrails is the number of evicted requests per worker that probes can ask for.
const evictedTrails = 16

// trail is the history of one request in its worker's cache.
type trail struct {
	start, stored int
	changes       []change // oldest first
}

// change is a batch after which held blocks of a request were cached.
type change struct {
	at       time.Time
	sequence uint64
	held     int
}

// sharesFirstToken reports whether a request would share a block with a recent one at page size 1.
func (w *worker) sharesFirstToken(start int) bool {
	tokens := pool().tokens
	return slices.ContainsFunc(w.trails, func(t *trail) bool { return tokens[t.start] == tokens[start] })
}

func (w *worker) beginTrail(start int) {
	w.trails = append(w.trails[max(0, len(w.trails)-len(w.cached)-evictedTrails):], &trail{start: start})
}

// extendTrails records the batch that was just published.
func (w *worker) extendTrails() {
	evicted := len(w.trails) - len(w.cached)
	for i, t := range w.trails {
		held := 0
		if i >= evicted {
			held = w.cached[i-evicted].held
		}
		if len(t.changes) == 0 || t.changes[len(t.changes)-1].held != held {
			t.stored, t.changes = max(t.stored, held), append(t.changes, change{time.Now(), w.sequence - 1, held})
		}
	}
}

// Probe is a prompt whose score can be checked while the fleet plays.
type Probe struct {
	Tokens []uint32
	worker *worker
	trail  *trail
	since  time.Time
}

// Probe returns a request that worker i began before since, if there is one. With back = 0 it is the latest, whose
// score shows whether the stream is current. Higher values cycle through older and evicted requests.
func (f *Fleet) Probe(i int, since time.Time, back int) (Probe, bool) {
	w := f.workers[i]
	n, _ := slices.BinarySearchFunc(w.trails, since, func(t *trail, at time.Time) int { return t.changes[0].at.Compare(at) })
	if n == 0 {
		return Probe{}, false
	}
	t := w.trails[n-1-back%n]
	return Probe{f.prompt(i, request{start: t.start, stored: t.stored}).Tokens, w, t, since}, true
}

// Latest is Probe with back = 0. If the cache has turned over since, it returns the newest request instead.
func (f *Fleet) Latest(i int, since time.Time) (Probe, bool) {
	p, ok := f.Probe(i, since, 0)
	if w := f.workers[i]; !ok && len(w.trails) > len(w.cached) {
		p, ok = f.Probe(i, time.Now().Add(time.Nanosecond), 0)
		p.since = since
	}
	return p, ok
}

// tokensAfter returns the probe's right score after a change.
func (f *Fleet) tokensAfter(p Probe, c change) int {
	return min(f.SharedTokens()+c.held*f.PageSize, len(p.Tokens))
}

// Compare returns 0 if the worker held that many tokens of the probe at some time between the probe's since and now.
// It returns -1 if the score is lower, and 1 if it is higher.
func (f *Fleet) Compare(p Probe, score int) int {
	low, high := len(p.Tokens), 0
	if !p.trail.changes[0].at.Before(p.since) { // the request may not have arrived
		low = f.SharedTokens()
	}
	for _, c := range slices.Backward(p.trail.changes) {
		tokens := f.tokensAfter(p, c)
		low, high = min(low, tokens), max(high, tokens)
		if c.at.Before(p.since) {
			break
		}
	}
	switch {
	case score < low:
		return -1
	case score > high:
		return 1
	case score > f.SharedTokens():
		h := p.worker.history
		h.mu.Lock()
		defer h.mu.Unlock()
		h.applied = max(h.applied, p.trail.changes[0].sequence+1)
	}
	return 0
}
