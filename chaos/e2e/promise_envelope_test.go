package e2e

import (
	"encoding/json"
	"flag"
	"fmt"
	"math/bits"
	"math/rand/v2"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/model"
	"github.com/kvcluster/kvcluster/chaos/testtier"
	"github.com/kvcluster/kvcluster/cluster/node"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/event/encode"
)

var soakTime = flag.Duration("soak", 4*time.Second, "how long promise 2 is watched under traffic")

// Promise 2: a response never exceeds what acknowledged events justify, claim by claim. Engines store, remove,
// clear, lose batches, restart and register again while queries run. Every score must lie between what its
// worker held throughout the query and what it held at some moment of the query.
func TestPromise2NeverMore(t *testing.T) {
	testtier.System.Require(t)
	neverMore(t, nil)
	mustFail(t, "removals are applied late", breakIndex(brokenIndex{write: lateDrops(12)}), neverMore)
	mustFail(t, "a score never falls", breakIndex(brokenIndex{match: neverFalling()}), neverMore)
	mustFail(t, "lost batches are not noticed", lossy, neverMore)
}

const (
	envelopePrompts = 12 // of 12 blocks each, in four families
	branches        = envelopePrompts / 4
	sharedBlocks    = 5 // common to the branches of a family
)

// held is one state of an engine: for every prompt, a bit per block in the device tier and in the host tier.
type held [envelopePrompts][2]uint64

// history is the sequence of an engine's states. The engine appends a state before it publishes the event
// that causes it. The queries read it concurrently.
type history struct {
	mu struct {
		sync.Mutex
		states []held
		acked  int // index of the latest state known to be applied
	}
}

func (h *history) begin(s held) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.mu.states = append(h.mu.states, s)
}

// ack records that all states up to n are applied.
func (h *history) ack(n int) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.mu.acked = n
}

func (h *history) acked() int {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.mu.acked
}

// last returns the number of the newest state.
func (h *history) last() int {
	h.mu.Lock()
	defer h.mu.Unlock()
	return len(h.mu.states) - 1
}

// bounds returns the lowest and highest justified scores (device, host) of a prompt, for a finished query that
// began when state `from` was the latest acknowledged one. moving reports that later states exist.
func (h *history) bounds(from, prompt int) (least, most [2]int, moving bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	least, most = model.Envelope(func(yield func(model.Moment) bool) {
		for _, s := range h.mu.states[from:] {
			if !yield(s[prompt]) {
				return
			}
		}
	})
	return least, most, len(h.mu.states)-from > 1
}

// envelopeCheck checks promise 2 with concurrent engines and clients. Apart from the mutex and the atomics,
// its fields are set before those goroutines start.
type envelopeCheck struct {
	unregistered sync.Mutex // held while a worker is unregistered: with no worker left, the model is unknown and queries fail

	tb         testing.TB
	url        string          // where engines register
	nodes      func() []string // the nodes to query
	prompts    [][]uint32
	engines    []*envelopeEngine
	nodeFaults bool // nodes are killed during the check
	// streamsMove is set for a cluster, where any registration may hand over another worker's stream.
	streamsMove bool
	// registered is the time of the latest re-registration, in Unix nanoseconds.
	registered atomic.Int64
	counts     struct {
		marked                                                                    atomic.Int64
		batches, restarts, clears, lost, reregistrations, responses, moving, rows atomic.Int64
	}
}

type envelopeEngine struct {
	*manualEngine
	v   *envelopeCheck
	rng *rand.Rand
	history
	actions struct { // the latest actions, for failure messages
		sync.Mutex
		list []string
	}
}

// note records an action of the engine, with the number of the state that follows it.
func (e *envelopeEngine) note(format string, args ...any) {
	e.actions.Lock()
	defer e.actions.Unlock()
	e.actions.list = append(e.actions.list, fmt.Sprintf("%s %d: ", time.Now().Format("05.000"), e.last()+1)+fmt.Sprintf(format, args...))
	e.actions.list = e.actions.list[max(0, len(e.actions.list)-40):]
}

func (e *envelopeEngine) latest() []string {
	e.actions.Lock()
	defer e.actions.Unlock()
	return slices.Clone(e.actions.list)
}

func neverMore(tb testing.TB, edit func(*node.Config)) {
	v := &envelopeCheck{tb: tb}
	v.url = startNode(tb, func(c *node.Config) {
		c.Ingest.RestartBackoff, c.Ingest.RestartBackoffMax = 5*time.Millisecond, 20*time.Millisecond
		if c.Cluster != nil {
			c.Ingest.Tick = 20 * time.Millisecond // acknowledgements take two ticks
		}
		if edit != nil {
			edit(c)
		}
	})
	// Any owner may serve a query, so a batch counts as applied only when all nodes show it.
	v.nodes = func() []string { return nodesOf(v.url) }
	deadline := time.Now().Add(*soakTime)
	v.start(func() bool { // a slow machine needs longer to cover every case
		late := time.Since(deadline)
		return late < 0 || late < 30*time.Second && len(v.tooFew()) > 0
	})()
}

// start runs engines and clients for as long as on returns true. The returned function waits for them to
// finish and reports the counts.
func (v *envelopeCheck) start(on func() bool) (wait func()) {
	const name = "envelope"
	tb := v.tb
	v.streamsMove = v.nodeFaults || len(v.nodes()) > 1
	for family := range 4 {
		for branch := range branches {
			v.prompts = append(v.prompts, makePrompt(family+1, branch, 12, sharedBlocks))
		}
	}
	net := newSockets(tb)
	for i, format := range []encode.Format{encode.VLLMMap, encode.SGLangMap, encode.VLLMArray, encode.SGLangArray} {
		e := &envelopeEngine{v: v, rng: rand.New(rand.NewPCG(11, uint64(i)))}
		e.manualEngine = newManualEngine(tb, net, v.url, name, 21+i, func(d *manualEngine) {
			d.format, d.oracle = format, model.New[string](model.Config{})
			d.owners = v.nodes
		})
		e.before = func() { e.begin(e.state()) }
		e.begin(held{})
		v.engines = append(v.engines, e)
	}
	running := func() bool { return on() && !tb.Failed() }
	var wg sync.WaitGroup
	for _, e := range v.engines {
		wg.Go(func() {
			for running() {
				e.burst()
			}
		})
	}
	for i := range 3 {
		wg.Go(func() {
			for rng := rand.New(rand.NewPCG(12, uint64(i))); running(); {
				if v.nodeFaults {
					time.Sleep(pace)
				}
				nodes := v.nodes()
				v.query(nodes[rng.IntN(len(nodes))], rng.IntN(len(v.prompts)))
			}
		})
	}
	return sync.OnceFunc(func() {
		wg.Wait()
		if !tb.Failed() {
			v.report()
		}
	})
}

// report logs the counts, and fails if a case occurred too rarely.
func (v *envelopeCheck) report() {
	tb, c := v.tb, &v.counts
	tb.Logf("%d answers were none, partial or stale and said so", c.marked.Load())
	tb.Logf("%d batches, %d restarts, %d clears, %d lost batches, %d registered anew; %d answers, %d of them while batches were under way, %d scores of those above 0",
		c.batches.Load(), c.restarts.Load(), c.clears.Load(), c.lost.Load(), c.reregistrations.Load(), c.responses.Load(), c.moving.Load(), c.rows.Load())
	for _, what := range v.tooFew() {
		tb.Errorf("too few %s: the check saw nothing", what)
	}
}

// tooFew returns the cases that have not occurred often enough.
func (v *envelopeCheck) tooFew() (cases []string) {
	c := &v.counts
	for what, n := range map[string]int64{
		"batches": c.batches.Load() / 20, "restarts": c.restarts.Load(), "clears": c.clears.Load(), "lost batches": c.lost.Load(),
		"registrations": c.reregistrations.Load(), "answers": c.responses.Load() / 50, "answers under way": c.moving.Load() / 10, "scores under way": c.rows.Load() / 10,
	} {
		if n == 0 {
			cases = append(cases, what)
		}
	}
	return cases
}

// state returns the blocks that the engine holds according to its oracle.
func (e *envelopeEngine) state() (s held) {
	for i, p := range e.v.prompts {
		for b, tiers := range e.oracle.Tiers(e.id, localsOf(p)) {
			s[i][0] |= uint64(tiers>>indexer.Device&1) << b
			s[i][1] |= uint64(tiers>>indexer.Host&1) << b
		}
	}
	return s
}

// burst publishes a few batches and waits until they are seen to be applied.
func (e *envelopeEngine) burst() {
	c := &e.v.counts
	for range 1 + e.rng.IntN(6) {
		switch n := e.rng.IntN(100); {
		case n < 3:
			c.restarts.Add(1)
			if e.rng.IntN(2) == 0 {
				e.note("restart in place")
				e.restartInPlace()
			} else {
				e.note("restart")
				endpoint, replay := e.die()
				e.open(endpoint, replay)
			}
		case n < 6 && e.v.mayRegister():
			c.reregistrations.Add(1)
			e.note("registered anew")
			e.reregister()
			e.note("was registered anew")
		case n < 9:
			c.clears.Add(1)
			e.note("clear, batch %d", e.seq)
			e.clear()
			e.send()
		}
		if e.v.streamsMove {
			e.orderlyStep(e.rng.IntN(len(e.v.prompts)))
		} else {
			for range 1 + e.rng.IntN(4) {
				randomStep(e.rng, e.manualEngine, e.v.prompts[e.rng.IntN(len(e.v.prompts))])
			}
		}
		c.batches.Add(1)
		// Never lose the first batch of a run. After a restart in place whose first sequence is lost, the next
		// batch can look like a continuation of the previous run.
		if e.rng.IntN(20) == 0 && e.seq > 0 {
			c.lost.Add(1)
			e.note("lost batch %d", e.seq)
			e.withhold()
		} else {
			e.note("batch %d", e.seq)
			e.send()
		}
	}
	missing := e.mark(e.v.prompts...)
	e.send()
	last := e.last()
	e.v.await(missing)
	if e.v.nodeFaults { // the owner that survives may not be one that showed the markers
		e.v.await(e.unacknowledged)
	}
	if !e.v.tb.Failed() {
		e.note("acknowledged to state %d", last)
		e.ack(last)
	}
}

// mayRegister limits the rate of registrations while nodes are killed. Each may rebalance another worker's
// stream, which makes responses partial for a moment.
func (v *envelopeCheck) mayRegister() bool {
	const apart = 8 * time.Second
	last, now := v.registered.Load(), time.Now().UnixNano()
	return !v.nodeFaults || now-last > int64(apart) && v.registered.CompareAndSwap(last, now)
}

// orderlyStep changes the cache as real engines do: it stores a block only after a held block, and removes
// one only if no held block follows it. A stream's next ingest node relies on that: it heals the ancestors
// of a store, and may lose blocks behind a hole (decision 7). The pending batch must be empty.
func (e *envelopeEngine) orderlyStep(i int) {
	tier := indexer.Device
	if e.rng.IntN(4) == 0 {
		tier = indexer.Host
	}
	s := e.state()
	any := func(i int) uint64 { return s[i][0] | s[i][1] }
	p, length := e.v.prompts[i], bits.TrailingZeros64(^any(i))
	last := length - 1
	family := i / branches * branches
	for k := family; last >= 0 && last < sharedBlocks && k < family+branches; k++ {
		if any(k)>>(last+1) != 0 {
			last = -1 // another branch continues from this block
		}
	}
	switch blocks := len(p) / blockTokens; {
	case e.rng.IntN(100) < 55 && length < blocks, last < 0:
		from := min(e.rng.IntN(length+1), blocks-1)
		e.store(p, from, from+1+e.rng.IntN(blocks-from), tier)
	default:
		e.remove(p, tier, last)
	}
}

// reregister unregisters the worker, after which none of its blocks may be credited. It then registers a new
// engine with the same ID.
func (e *envelopeEngine) reregister() {
	e.v.unregistered.Lock()
	defer e.v.unregistered.Unlock()
	// Sockets send asynchronously. Reopen them, or a batch still in flight could reach the new subscription and
	// be attributed to the new engine.
	endpoint, replay := e.die()
	e.open(endpoint, replay)
	last := e.last()
	if status, ans := call(e.tb, "POST", e.url+"/unregister", map[string]any{"instance_id": e.id, "model_name": e.model}, nil); status != 200 {
		e.tb.Errorf("unregister %s: HTTP %d %s", e.id, status, ans)
		return
	}
	e.v.await(e.listedAnywhere) // followers apply the entry later than the leader
	e.ack(last)
	e.register()
}

// listedAnywhere names a live node that still lists the worker, or returns "".
func (e *envelopeEngine) listedAnywhere() string {
	for _, url := range e.everywhere() {
		resp, err := http.Get(url + "/workers")
		if err != nil {
			return err.Error()
		}
		var ws []struct {
			InstanceID any `json:"instance_id"`
		}
		err = json.NewDecoder(resp.Body).Decode(&ws)
		resp.Body.Close()
		if err != nil {
			return err.Error()
		}
		for _, w := range ws {
			if fmt.Sprint(w.InstanceID) == e.id {
				return fmt.Sprintf("worker %s is still listed at %s", e.id, url)
			}
		}
	}
	return ""
}

// await is like the package-level await, but returns as soon as the check has failed.
func (v *envelopeCheck) await(done func() string) {
	deadline := time.Now().Add(30 * time.Second)
	for !v.tb.Failed() {
		last := done()
		if last == "" {
			return
		}
		if time.Now().After(deadline) {
			_, workers := call(v.tb, "GET", v.url+"/workers", nil, nil)
			v.tb.Errorf("after 30 s: %s\n%s", last, workers)
		}
		time.Sleep(time.Millisecond)
	}
}

// checkFinalState queries every prompt at every node. The engines must have stopped and all their batches
// must be applied, so only one state justifies a score.
func (v *envelopeCheck) checkFinalState() {
	v.tb.Helper()
	for _, at := range v.nodes() {
		for i := range v.prompts {
			await(v.tb, 30*time.Second, func() string { return v.query(at, i) })
		}
	}
}

// query queries prompt i at a node and checks the scores against their bounds. It returns the error or the
// marks of the response, or "" for an unmarked one.
func (v *envelopeCheck) query(at string, i int) (marked string) {
	from := make([]int, len(v.engines))
	for k, e := range v.engines {
		from[k] = e.acked()
	}
	ans, err := tryQuery(at, v.engines[0].model, v.prompts[i])
	if err != nil {
		if !v.nodeFaults {
			v.tb.Errorf("query: %v", err)
		}
		v.counts.marked.Add(1)
		return err.Error()
	}
	v.counts.responses.Add(1)
	if ans.Partial || ans.Stale {
		v.counts.marked.Add(1)
		marked = fmt.Sprintf("%s, prompt %d: partial %t, stale %t, missing %q", at, i, ans.Partial, ans.Stale, ans.Missing)
	}
	anyMoving := false
	for k, e := range v.engines {
		least, most, moving := e.bounds(from[k], i)
		got := [2]int{ans.Scores[e.id]["0"] / blockTokens, ans.Instances[e.id].CPU / blockTokens}
		for t, tier := range []string{"device", "host"} {
			if got[t] < least[t] && !ans.Partial && !ans.Stale || got[t] > most[t] && !ans.Stale {
				v.tb.Errorf("%s: prompt %d, engine %s: %s score is %d blocks, justified are %d to %d by its states %d to %d; partial %t, stale %t; stream: %+v; it did: %q", at, i, e.id, tier, got[t], least[t], most[t], from[k], e.last(), ans.Partial, ans.Stale, listenerOf(v.tb, v.url, e.id), e.latest())
			}
		}
		if moving {
			anyMoving = true
			if got[0] > 0 {
				v.counts.rows.Add(1)
			}
		}
	}
	if anyMoving {
		v.counts.moving.Add(1)
	}
	return marked
}
