package enginemodel

import (
	"testing"
	"time"
)

// poolHost loads all cached tokens from a pool.
type poolHost struct{ memoryHost }

func (h *poolHost) Pooled(id int) int { return h.jobs[id].cached }

func TestLoadsFromAPoolWaitOnlyForEachOther(t *testing.T) {
	const ms = time.Millisecond
	host := &poolHost{memoryHost{free: 1 << 20, jobs: []job{
		{prompt: 106, cached: 105, output: 1, first: 120 * ms, last: 120 * ms}, // it joins the pass after its load
		{prompt: 501, cached: 500, output: 1, first: 615 * ms, last: 615 * ms}, // its load ends in an idle engine
		{prompt: 10, output: 20, first: 10 * ms, last: 200 * ms},
		{prompt: 10, output: 1, first: 130 * ms, last: 130 * ms}, // loading requests take slots
	}}}
	want := append([]job(nil), host.jobs...)
	e := New(Hardware{Pass: 0.01, PoolLoad: 0.001, BatchTokens: 1000, Slots: 3, KVTokens: 1 << 20}, host)
	for id, j := range want {
		host.jobs[id].first = 0
		host.jobs[id].last = 0
		e.Submit(0, id, j.prompt, j.output)
	}
	e.Advance(time.Hour)
	for id, j := range host.jobs {
		if (j.first-want[id].first).Abs() > time.Microsecond || (j.last-want[id].last).Abs() > time.Microsecond {
			t.Errorf("request %d runs from %v to %v, want %v to %v", id, j.first, j.last, want[id].first, want[id].last)
		}
	}
}
