package routebench

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/chaos/bench/driver"
	"github.com/kvcluster/kvcluster/chaos/bench/mockfleet"
	"github.com/kvcluster/kvcluster/chaos/mock/enginemodel"
	"github.com/kvcluster/kvcluster/chaos/mock/mockengine"
)

const (
	model     = "bench"
	blockSize = 16
	// replayBuffer is vLLM's default number of batches kept for replay.
	replayBuffer = 10000
	// The engines' events form one batch for each step of trace time. A step ends at an arrival,
	// after tick, or with a response chunk, which is up to minStep late.
	tick, minStep = 500 * time.Millisecond, 50 * time.Millisecond
	// stallTimeout bounds the wait for a router to pass on a request or a chunk.
	stallTimeout = time.Minute
)

var hardware = enginemodel.Sparse()

type arrival struct {
	engine int
	at     time.Time
}

// flight is a request that an engine has queued.
type flight struct {
	prompt, output int
	delay          time.Duration             // that its client waited for the router and for tokenizers
	progress       func(mockengine.Progress) // informs an in-process policy; may be nil
}

// replayer plays one trace under one policy. Only the sending goroutines run beside it. It sends
// one request at a time, and moves the engines' clocks only when the routers have passed on
// every chunk that is due, so that each router sees the load of the trace.
type replayer struct {
	*bench.Scenario
	cfg    Config
	result *Result
	setup  Setup
	wire   wire
	speed  float64 // upper bound; 0 = none

	turnEnds map[uint32]bool // see asChats

	fleet    *mockfleet.Fleet
	deciders []decider   // one per replica of an in-process policy
	routers  *deployment // otherwise

	http       *http.Client
	arrivals   chan arrival
	chunks     chan chunk
	sending    sync.WaitGroup
	tokenizing tokenizing

	now     time.Duration
	sent    int
	flights [][]flight // by engine, in order of arrival
	open    int        // flights that have not finished
	due     int        // chunks that the engines have produced and the client has not received
}

func replay(ctx context.Context, r *replayer) error {
	return bench.Run(ctx, func(s *bench.Scenario) {
		r.Scenario = s
		r.start(ctx)
		r.play()
	})
}

func (r *replayer) start(outer context.Context) {
	if r.wire != tokenIDs {
		r.cfg.Trace, r.turnEnds = asChats(r.cfg.Trace)
	}
	cfg, n := r.cfg, len(r.cfg.Trace.Requests)
	r.http = &http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: 256, IdleConnTimeout: 30 * time.Second, DisableCompression: true}}
	r.Cleanup(r.http.CloseIdleConnections)
	r.arrivals, r.chunks, r.flights = make(chan arrival, n), make(chan chunk, 2*n), make([][]flight, cfg.Engines)
	r.result.Requests, r.result.Computed = make([]int, cfg.Engines), make([]int, cfg.Engines)

	r.fleet = startEngines(r.Scenario, cfg.Engines, mockengine.Config{Capacity: cfg.Capacity, NoReplay: r.wire == direct}, r.observe, cfg.Log)
	for i, engine := range r.fleet.Engines {
		engine.OnProgress = func(p mockengine.Progress) { r.record(i, p) }
	}

	if r.result.Policy.inProcess() {
		r.deciders = newDeciders(r.result.Policy, r.setup.replicas(), r.fleet.Engines)
	} else {
		r.routers = deploy(outer, r.Scenario, cfg.Programs, r.result.Policy, r.setup.replicas(), r.fleet)
	}
	r.Cleanup(r.sending.Wait)
}

// startEngines starts engines that last as long as the scenario, and adds the common settings to theirs.
func startEngines(s *bench.Scenario, n int, cfg mockengine.Config, front mockfleet.Front, log *slog.Logger) *mockfleet.Fleet {
	cfg.Model, cfg.BlockSize, cfg.Hash = model, blockSize, mockengine.HashFast
	cfg.Buffer, cfg.Hardware = replayBuffer, hardware
	fleet := bench.Must(mockfleet.Start(n, cfg, front, log))
	s.Cleanup(func() { bench.Check(fleet.Close()) })
	return fleet
}

// observe shows the replayer what reaches an engine.
func (r *replayer) observe(i int, engine *mockengine.Server) http.Handler {
	engine.OnRequest = func(at time.Time) { r.arrivals <- arrival{i, at} }
	return mockfleet.AnswerRankTests(r.tokenizing.watch(engine))
}

func (r *replayer) play() {
	requests := r.cfg.Trace.Requests
	order := driver.Range(0, len(requests))
	slices.SortStableFunc(order, func(a, b int) int { return cmp.Compare(requests[a].Time, requests[b].Time) })
	first, began := requests[order[0]].Time, time.Now()
	stepped := began
	for _, i := range order {
		if r.setup == Restart && r.sent == len(order)/2 {
			paused := time.Now()
			r.restart()
			began = began.Add(time.Since(paused))
		}
		for r.now < requests[i].Time {
			to := min(requests[i].Time, r.stepEnd())
			// Lost time is not made up, since that would exceed the speed.
			if r.speed > 0 && r.wire != direct && r.sent > 0 {
				r.Sleep(time.Duration(float64(to-r.now)/r.speed) - time.Since(stepped))
			}
			stepped = time.Now()
			r.advance(to)
		}
		r.send(i)
	}
	r.result.Speed = (r.now - first).Seconds() / time.Since(began).Seconds()
	for r.open > 0 {
		r.advance(r.now + tick)
	}
	if r.routers != nil {
		routers, index := r.routers.finish()
		r.result.CPU = routers + index
	}
}

// stepEnd returns the end of the next step, unless a request arrives first. Routers learn from
// the timing of chunks, so a step must not delay them by much.
func (r *replayer) stepEnd() time.Duration {
	if r.open == 0 {
		return enginemodel.Never
	}
	end := r.now + tick
	for _, engine := range r.fleet.Engines {
		end = min(end, engine.Next())
	}
	return max(end, r.now+minStep)
}

func (r *replayer) restart() {
	if r.routers != nil {
		r.routers.replace()
	} else {
		r.deciders = newDeciders(r.result.Policy, len(r.deciders), r.fleet.Engines)
	}
}

// advance moves every engine's clock and waits for the resulting chunks.
func (r *replayer) advance(to time.Duration) {
	r.now = to
	for _, engine := range r.fleet.Engines {
		bench.Must(engine.Advance(to))
	}
	for ; r.due > 0; r.due-- {
		select {
		case c := <-r.chunks:
			r.received(c)
		case <-time.After(stallTimeout):
			bench.Check(fmt.Errorf("%d response chunks did not arrive in %v", r.due, stallTimeout))
		}
	}
	bench.Check(r.Err())
}

// record takes the measurements from the engine, where they are the same for every router.
func (r *replayer) record(engine int, p mockengine.Progress) {
	f, out := r.flights[engine][p.Request-1], r.result
	if r.wire != direct {
		r.due++
	}
	if f.progress != nil {
		f.progress(p)
	}
	if p.Done {
		r.open--
		out.Decoding, out.Output = out.Decoding+p.Elapsed, out.Output+f.output-1
		return
	}
	out.Decoding -= p.Elapsed
	out.FirstToken = append(out.FirstToken, f.delay+p.Elapsed)
	out.Prompt, out.Reused = out.Prompt+f.prompt, out.Reused+p.Cached
	out.Requests[engine]++
	out.Computed[engine] += f.prompt - p.Cached
}

func (r *replayer) received(c chunk) {
	bench.Require(c.err == nil, bench.ErrCluster, "request %d: %w", c.request, c.err)
	if !c.last {
		return
	}
	r.result.Predicted += c.predicted
	if r.result.Policy.ours() && c.basis != "cache" && c.basis != "prefix" {
		r.result.Fallbacks++
	}
	if c.via != nil {
		c.via.open--
		r.routers.retire()
	}
}

// send returns when the request is queued at an engine.
func (r *replayer) send(i int) {
	tr := r.cfg.Trace
	output := max(int(tr.Requests[i].Output), 1)
	f := flight{prompt: tr.PromptTokens(i), output: output, delay: tokenizeTime(tr.PromptTokens(i))}
	var engine int
	if r.routers != nil {
		url, via := r.routers.route(r.sent, tr.Requests[i].Session)
		var routing time.Duration
		engine, routing = r.deliver(url, chunk{request: i, via: via}, output)
		if r.tokenizing.awaited() {
			routing += tokenizeTime(f.prompt)
		}
		f.delay, r.result.Routing = f.delay+routing, append(r.result.Routing, routing)
	} else {
		tokens := tr.AppendTokens(make([]uint32, 0, f.prompt+output), i)
		engine, f.progress = r.deciders[r.sent%len(r.deciders)](r.now, tokens, output)
		if r.wire == direct {
			bench.Check(r.fleet.Engines[engine].Submit(tokens, output))
		} else {
			r.deliver(r.fleet.URLs[engine], chunk{request: i}, output)
		}
	}
	r.flights[engine] = append(r.flights[engine], f)
	r.sent++
	r.open++
}

// deliver posts a request and returns the engine at which it arrived, and how long that took.
func (r *replayer) deliver(url string, c chunk, output int) (engine int, took time.Duration) {
	path, body := r.requestBody(c.request, output)
	r.tokenizing.expect(body)
	sent := time.Now()
	r.sending.Go(func() {
		c.err = r.stream(r, url+path, body, &c)
		c.last = true
		r.chunks <- c
	})
	select {
	case a := <-r.arrivals:
		r.result.Delivery = append(r.result.Delivery, a.at.Sub(sent))
		return a.engine, a.at.Sub(sent)
	case failed := <-r.chunks: // the clocks are paused, so no chunk is due
		bench.Check(fmt.Errorf("request %d: %w", c.request, cmp.Or(failed.err, errors.New("unexpected response"))))
	case <-time.After(stallTimeout):
		bench.Check(fmt.Errorf("request %d reached no engine in %v", c.request, stallTimeout))
	}
	return 0, 0
}
