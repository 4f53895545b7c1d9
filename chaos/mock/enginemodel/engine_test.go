package enginemodel

import (
	"math"
	"math/rand/v2"
	"slices"
	"testing"
	"time"
)

type job struct {
	at                     time.Duration
	prompt, cached, output int
	first, last            time.Duration

	computed, generated int // for the oracle
}

// memoryHost admits requests while their tokens fit.
type memoryHost struct {
	jobs []job
	free int
}

func (h *memoryHost) Admit(id int) (int, bool) {
	j := &h.jobs[id]
	if j.prompt+j.output > h.free {
		return 0, false
	}
	h.free -= j.prompt + j.output
	return j.cached, true
}

func (h *memoryHost) Scheduled(int, int)                   {}
func (h *memoryHost) FirstToken(id int, now time.Duration) { h.jobs[id].first = now }
func (h *memoryHost) Finished(id int, now time.Duration) {
	h.jobs[id].last = now
	h.free += h.jobs[id].prompt + h.jobs[id].output
}

// passByPass is the oracle. It computes every forward pass on its own.
func passByPass(h Hardware, host *memoryHost) {
	var running []int
	for now, next := 0.0, 0; next < len(host.jobs) || len(running) > 0; {
		if len(running) == 0 {
			now = max(now, host.jobs[next].at.Seconds())
		}
		pass, budget := h.Pass, h.BatchTokens
		for _, id := range running {
			if j := &host.jobs[id]; j.generated > 0 {
				pass, budget = pass+h.Token+h.Context*float64(j.prompt+j.generated), budget-1
			}
		}
		for i := 0; budget > 0; i++ {
			if i == len(running) {
				if next == len(host.jobs) || host.jobs[next].at.Seconds() > now || i == h.Slots {
					break
				}
				cached, ok := host.Admit(next)
				if !ok {
					break
				}
				host.jobs[next].computed, running, next = cached, append(running, next), next+1
			}
			j := &host.jobs[running[i]]
			chunk := min(j.prompt-j.computed, budget)
			pass, budget, j.computed = pass+h.Prefill(j.computed, j.computed+chunk), budget-chunk, j.computed+chunk
		}
		now += pass
		kept := running[:0]
		for _, id := range running {
			j, end := &host.jobs[id], time.Duration(now*1e9)
			if j.computed == j.prompt {
				j.generated++
			}
			if j.generated == 1 {
				host.FirstToken(id, end)
			}
			if j.generated == j.output {
				host.Finished(id, end)
			} else {
				kept = append(kept, id)
			}
		}
		running = kept
	}
}

func TestBatchedPassesEqualSinglePasses(t *testing.T) {
	for seed := range uint64(20) {
		random, h := rand.New(rand.NewPCG(seed, 1)), Dense()
		h.Slots, h.KVTokens = 1+random.IntN(16), 30_000+random.IntN(100_000)
		got, want, at := &memoryHost{free: h.KVTokens}, &memoryHost{free: h.KVTokens}, time.Duration(0)
		for range 100 {
			at += time.Duration(random.ExpFloat64() * float64(time.Second))
			prompt := 1 + random.IntN(20_000)
			j := job{at: at, prompt: prompt, cached: random.IntN(prompt), output: 1 + random.IntN(2)*random.IntN(400)}
			got.jobs, want.jobs = append(got.jobs, j), append(want.jobs, j)
		}
		e := New(h, got)
		for id, j := range got.jobs {
			e.Advance(j.at)
			e.Submit(j.at, id, j.prompt, j.output)
		}
		e.Advance(Never)
		passByPass(h, want)
		for id, j := range got.jobs {
			if w := want.jobs[id]; (j.first-w.first).Abs() > time.Microsecond || (j.last-w.last).Abs() > time.Microsecond {
				t.Fatalf("seed %d, request %d: tokens from %v to %v, want %v to %v", seed, id, j.first, j.last, w.first, w.last)
			}
		}
	}
}

func TestGeneratedCountsPassesWithinABatch(t *testing.T) {
	e := New(Hardware{Pass: 1, BatchTokens: 100, Slots: 1, KVTokens: 1}, &memoryHost{jobs: make([]job, 1)})
	e.Submit(0, 0, 10, 100)
	e.Advance(7500 * time.Millisecond)
	got := 0
	if e.Generated(7500*time.Millisecond, func(_, tokens int) { got = tokens }); got != 7 || e.Next() != 100*time.Second {
		t.Errorf("%d tokens, and the next event at %v", got, e.Next())
	}
}

func TestAbortedRequestsLeaveTheirSlots(t *testing.T) {
	host := &memoryHost{jobs: make([]job, 4)}
	e := New(Hardware{Pass: 1, BatchTokens: 100, Slots: 2, KVTokens: 1}, host)
	for id, prompt := range []int{10, 10_000, 10, 10} {
		e.Submit(0, id, prompt, 100)
	}
	now := 7500 * time.Millisecond
	e.Advance(now)
	for id := range 3 { // one decodes, one prefills, and one waits
		e.Abort(now, id)
	}
	e.Advance(Never)
	want := []job{{first: time.Second}, {}, {}, {first: 9 * time.Second, last: 108 * time.Second}}
	if !slices.Equal(host.jobs, want) || e.context != 0 {
		t.Errorf("requests %+v, and context %d", host.jobs, e.context)
	}
}

func TestValidate(t *testing.T) {
	noSlots := Dense()
	noSlots.Slots = 0
	for _, h := range []Hardware{{}, noSlots, Dense().Slower(-1), Dense().Slower(math.NaN())} {
		if h.Validate() == nil {
			t.Errorf("%+v is valid", h)
		}
	}
	if err := Sparse().Validate(); err != nil {
		t.Error(err)
	}
}

// lastFinish is a Host with unlimited memory.
type lastFinish struct{ at time.Duration }

func (*lastFinish) Admit(int) (int, bool)               { return 0, true }
func (*lastFinish) Scheduled(int, int)                  {}
func (*lastFinish) FirstToken(int, time.Duration)       {}
func (h *lastFinish) Finished(_ int, now time.Duration) { h.at = now }

func TestDraftsSavePassesAndNoiseKeepsTheMean(t *testing.T) {
	for _, noise := range []float64{0, 0.3} {
		host, durations := new(lastFinish), map[time.Duration]bool{}
		e := New(Hardware{Pass: 1, BatchTokens: 100, Slots: 1, KVTokens: 1, Drafts: 3, Noise: noise}, host)
		for id := range 1000 {
			began := host.at
			e.Submit(began, id, 10, 11) // the prefill, and passes of 4, 4 and 2 tokens
			e.Advance(Never)
			durations[host.at-began] = true
		}
		if mean := host.at.Seconds() / 1000; math.Abs(mean-4) > noise/3 || (len(durations) > 1) != (noise > 0) || e.context != 0 {
			t.Errorf("noise %g: %d durations with mean %g s, and context %d", noise, len(durations), mean, e.context)
		}
	}
}
