// Package enginemodel models the timing of an inference engine that slows down with load. The
// mock engines' HTTP server and the goodput simulation both run it, each with its own KV cache.
//
// The engine batches continuously. Each forward pass generates 1 + Drafts tokens for every decoding
// request, and spends the rest of its token budget on prefills in order of arrival (chunked
// prefill). A request waits for a slot and for the memory of its prompt and whole output, so
// none is preempted. As in vLLM, later requests pass one that waits for an adapter slot.
// A request that loads from a pool keeps its slot and memory meanwhile, and delays only later loads.
//
// The package reads no clock. Consecutive passes that only decode are one event, so the cost of
// a request does not grow with its output.
package enginemodel

import (
	"math"
	"math/rand/v2"
	"slices"
	"sort"
	"time"
)

// Never is the time of an idle engine's next event.
const Never = time.Duration(math.MaxInt64)

// Host owns an engine's KV cache and receives its output. Its methods must not call Submit or Advance.
type Host interface {
	// Admit reserves a request's memory and returns its cached prompt tokens. It must succeed
	// when no other request runs.
	Admit(id int) (cached int, ok bool)
	// Scheduled reports that the next pass completes this many prompt tokens. As in vLLM, later
	// requests can reuse them at once.
	Scheduled(id, tokens int)
	FirstToken(id int, now time.Duration)
	// Finished follows FirstToken. It must release the request's memory, as the caller of Abort must.
	Finished(id int, now time.Duration)
}

// PoolHost is a Host whose engine loads from a pool.
type PoolHost interface {
	Host
	// Pooled follows a successful Admit. It returns how many of the cached tokens must be loaded first.
	Pooled(id int) (tokens int)
}

// PullHost is a Host whose engine pulls from its peers.
type PullHost interface {
	Host
	// Pulling follows a successful Admit. It returns how long the request waits for its peer, in turn with the loads.
	Pulling(id int) (seconds float64)
}

// load is an admitted request that waits for its pool or its peer.
type load struct {
	request
	ends time.Duration
}

type request struct {
	id, prompt, output int
	adapter            int // 0 = none
	computed           int // prompt tokens, including those of the pass under way
	lastPass           int // the value of Engine.passes at its last token
}

// Engine is one data-parallel rank. It is not safe for concurrent use.
type Engine struct {
	hardware Hardware
	host     Host
	noise    rand.PCG
	adapters Adapters

	waiting    []request
	loading    []load    // in order of arrival, one at a time
	prefilling []request // in order of arrival
	decoding   []request // by falling lastPass
	context    int       // prompt and generated tokens of decoding
	passes     int       // completed before the batch

	// The batch under way runs from began to next. It has several passes only if none prefills.
	began, next   time.Duration
	planned       int     // passes; 0 = none is under way
	first, growth float64 // seconds of its first pass, and the increase with each further one
}

// New returns an idle engine. The hardware must be valid.
func New(hardware Hardware, host Host) *Engine {
	return &Engine{hardware: hardware, host: host, next: Never, adapters: Adapters{Slots: hardware.AdapterSlots}}
}

// Next returns when Advance has work next, or Never.
func (e *Engine) Next() time.Duration { return e.next }

// Requests returns the number of admitted requests, and of those that wait.
func (e *Engine) Requests() (running, waiting int) {
	return len(e.loading) + len(e.prefilling) + len(e.decoding), len(e.waiting)
}

// Submit queues a request. now must lie between the last Advance and Next.
func (e *Engine) Submit(now time.Duration, id, promptTokens, outputTokens int) {
	e.SubmitWithAdapter(now, id, promptTokens, outputTokens, 0)
}

// SubmitWithAdapter is Submit for a request that needs a LoRA adapter, unless that is 0.
func (e *Engine) SubmitWithAdapter(now time.Duration, id, promptTokens, outputTokens, adapter int) {
	e.waiting = append(e.waiting, request{id: id, prompt: max(promptTokens, 1), output: max(outputTokens, 1), adapter: adapter})
	e.interrupt(now)
}

// Abort drops a request, as an engine does when the client has gone. The Host hears no more of the request. now must
// lie between the last Advance and Next.
func (e *Engine) Abort(now time.Duration, id int) {
	aborted := func(r request) bool { return r.id == id }
	if i := slices.IndexFunc(e.loading, func(l load) bool { return aborted(l.request) }); i >= 0 {
		e.adapters.Release(e.loading[i].adapter)
		e.loading = slices.Delete(e.loading, i, i+1)
	}
	if i := slices.IndexFunc(e.prefilling, aborted); i >= 0 {
		e.adapters.Release(e.prefilling[i].adapter)
		e.prefilling = slices.Delete(e.prefilling, i, i+1)
	}
	if i := slices.IndexFunc(e.decoding, aborted); i >= 0 {
		r := e.decoding[i]
		e.context -= r.prompt + e.generated(r, e.passes)
		e.adapters.Release(r.adapter)
		e.decoding = slices.Delete(e.decoding, i, i+1)
	}
	e.waiting = slices.DeleteFunc(e.waiting, aborted)
	e.interrupt(now)
}

// interrupt ends the batch with the pass under way, so that the next pass is planned anew.
func (e *Engine) interrupt(now time.Duration) {
	if e.planned == 0 {
		e.next = now
		return
	}
	e.planned = min(e.passesBy(now)+1, e.planned)
	e.next = e.endOf(e.planned)
}

// Advance runs the engine up to and including a time.
func (e *Engine) Advance(to time.Duration) {
	for e.next <= to && e.next != Never {
		now := e.next
		e.complete(now)
		e.plan(now)
	}
}

// Generated calls f with the output tokens of each decoding request. now is the time of the last Advance.
func (e *Engine) Generated(now time.Duration, f func(id, tokens int)) {
	passes := e.passes + e.passesBy(now)
	for _, r := range e.decoding {
		f(r.id, e.generated(r, passes))
	}
}

// generated returns the output tokens of a decoding request once the engine has completed a number of passes.
func (e *Engine) generated(r request, passes int) int {
	return 1 + (e.decodePasses(r)-(r.lastPass-passes))*(1+e.hardware.Drafts)
}

// decodePasses returns the passes that follow a request's first token.
func (e *Engine) decodePasses(r request) int {
	return (r.output - 1 + e.hardware.Drafts) / (1 + e.hardware.Drafts)
}

// endOf returns when the nth pass of the batch ends.
func (e *Engine) endOf(n int) time.Duration {
	k := float64(n)
	return e.began + time.Duration(math.Round(k*(e.first+e.growth*(k-1)/2)*float64(time.Second)))
}

// passesBy returns how many passes of the batch have ended at a time.
func (e *Engine) passesBy(now time.Duration) int {
	return sort.Search(e.planned, func(i int) bool { return e.endOf(i+1) > now })
}

func (e *Engine) complete(now time.Duration) {
	e.passes += e.planned
	e.context += e.planned * len(e.decoding) * (1 + e.hardware.Drafts)
	prefilled := 0
	for _, r := range e.prefilling {
		if r.computed < r.prompt {
			break
		}
		prefilled++
		r.lastPass = e.passes + e.decodePasses(r)
		at := sort.Search(len(e.decoding), func(i int) bool { return e.decoding[i].lastPass <= r.lastPass })
		e.decoding = slices.Insert(e.decoding, at, r)
		e.context += r.prompt + 1
		e.host.FirstToken(r.id, now)
	}
	e.prefilling = slices.Delete(e.prefilling, 0, prefilled)
	for n := len(e.decoding); n > 0 && e.decoding[n-1].lastPass == e.passes; n-- {
		r := e.decoding[n-1]
		e.decoding, e.context = e.decoding[:n-1], e.context-r.prompt-1-e.decodePasses(r)*(1+e.hardware.Drafts)
		e.adapters.Release(r.adapter)
		e.host.Finished(r.id, now)
	}
}

func (e *Engine) plan(now time.Duration) {
	h, decoding := &e.hardware, len(e.decoding)
	e.began, e.first, e.growth = now, h.Decode(decoding, e.context), h.Context*float64(decoding*(1+h.Drafts))
	for len(e.loading) > 0 && e.loading[0].ends <= now {
		e.prefilling = append(e.prefilling, e.loading[0].request)
		e.loading = e.loading[1:]
	}
	for i, budget := 0, h.BatchTokens-decoding*(1+h.Drafts); budget > 0 && e.admitUpTo(i); i++ {
		r := &e.prefilling[i]
		chunk := min(r.prompt-r.computed, budget)
		e.first += h.Prefill(r.computed, r.computed+chunk)
		r.computed, budget = r.computed+chunk, budget-chunk
		e.host.Scheduled(r.id, r.computed)
	}
	if h.Noise > 0 { // the factor has mean 1, and the same requests give the same times
		e.noise.Seed(uint64(now), uint64(e.passes))
		factor := math.Exp(h.Noise*rand.New(&e.noise).NormFloat64() - h.Noise*h.Noise/2)
		e.first, e.growth = e.first*factor, e.growth*factor
	}
	switch {
	case len(e.prefilling) > 0:
		e.planned = 1
	case decoding > 0:
		e.planned = e.decoding[decoding-1].lastPass - e.passes
		if len(e.loading) > 0 {
			e.planned = min(e.passesBy(e.loading[0].ends)+1, e.planned)
		}
	case len(e.loading) > 0:
		e.planned = 0
		e.next = e.loading[0].ends
		return
	default:
		e.planned, e.next = 0, Never
		return
	}
	e.next = e.endOf(e.planned)
}

// admitUpTo admits requests until prefilling has an element i, and reports whether it has.
func (e *Engine) admitUpTo(i int) bool {
	for i >= len(e.prefilling) {
		if !e.admit() {
			return false
		}
	}
	return true
}

// admit starts the first waiting request that can have its adapter, if a slot and memory are free.
func (e *Engine) admit() bool {
	if running, _ := e.Requests(); running >= e.hardware.Slots {
		return false
	}
	i := slices.IndexFunc(e.waiting, func(r request) bool { return !e.adapters.Blocked(r.adapter) })
	if i < 0 {
		return false
	}
	r := e.waiting[i]
	cached, ok := e.host.Admit(r.id)
	if !ok {
		return false
	}
	if !e.adapters.Loaded(r.adapter) {
		e.first += e.hardware.AdapterLoad
	}
	e.adapters.Use(r.adapter)
	r.computed = min(cached, r.prompt-1) // the last token is always computed
	e.start(r)
	copy(e.waiting[1:], e.waiting[:i])
	e.waiting = e.waiting[1:]
	return true
}

// start queues an admitted request for its load, or without one for its prefill.
func (e *Engine) start(r request) {
	var duration time.Duration
	if host, ok := e.host.(PoolHost); ok {
		duration = time.Duration(e.hardware.PoolLoad * float64(host.Pooled(r.id)) * float64(time.Second))
	}
	if host, ok := e.host.(PullHost); ok {
		duration += time.Duration(host.Pulling(r.id) * float64(time.Second))
	}
	if duration == 0 {
		e.prefilling = append(e.prefilling, r)
		return
	}
	begins := e.began
	if n := len(e.loading); n > 0 {
		begins = e.loading[n-1].ends
	}
	e.loading = append(e.loading, load{r, begins + duration})
}
