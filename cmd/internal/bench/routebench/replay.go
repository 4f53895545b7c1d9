package routebench

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/kvcluster/kvcluster/chaos/enginemodel"
	"github.com/kvcluster/kvcluster/chaos/mockengine"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/mockfleet"
	"github.com/kvcluster/kvcluster/cmd/internal/node"
	"github.com/kvcluster/kvcluster/cmd/internal/routing/proxy"
	"github.com/kvcluster/kvcluster/transport"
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
	cfg    Config
	result *Result
	setup  Setup
	wire   wire
	speed  float64   // upper bound; 0 = none
	tools  *Programs // nil runs the proxy and its node in this process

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

func replay(ctx context.Context, r *replayer) (err error) {
	if r.wire != tokenIDs {
		r.cfg.Trace, r.turnEnds = asChats(r.cfg.Trace)
	}
	cfg, n := r.cfg, len(r.cfg.Trace.Requests)
	r.http = &http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: 256, IdleConnTimeout: 30 * time.Second, DisableCompression: true}}
	defer r.http.CloseIdleConnections()
	r.arrivals, r.chunks, r.flights = make(chan arrival, n), make(chan chunk, 2*n), make([][]flight, cfg.Engines)
	r.result.Requests, r.result.Computed = make([]int, cfg.Engines), make([]int, cfg.Engines)

	index := ""
	if r.result.Policy == Proxy && r.tools == nil {
		var stop func() error
		if index, stop, err = startNode(ctx, cfg); err != nil {
			return err
		}
		defer func() { err = errors.Join(err, stop()) }()
	}
	engines := mockengine.Config{Model: model, BlockSize: blockSize, Capacity: cfg.Capacity, Hash: mockengine.HashFast, Buffer: replayBuffer, NoReplay: r.wire == direct}
	engines.Hardware = hardware
	r.fleet, err = mockfleet.Start(cfg.Engines, engines, r.observe, cfg.Log)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, r.fleet.Close()) }()
	for i, engine := range r.fleet.Engines {
		engine.OnProgress = func(p mockengine.Progress) { r.record(i, p) }
	}

	switch {
	case r.result.Policy.inProcess():
		r.deciders = newDeciders(r.result.Policy, r.setup.replicas(), r.fleet.Engines)
	case r.tools == nil:
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			return err
		}
		r.routers = &deployment{current: &generation{urls: []string{"http://" + l.Addr().String()}}}
		if err := r.fleet.Proxy(ctx, proxy.Defaults(index), "engine", l); err != nil {
			return err
		}
	default:
		r.routers = &deployment{Programs: *r.tools, policy: r.result.Policy, replicas: r.setup.replicas(), fleet: r.fleet}
		defer func() { err = r.routers.close(err) }()
		if err := r.routers.start(ctx); err != nil {
			return err
		}
	}
	defer r.sending.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	return r.play(ctx)
}

// observe shows the replayer what reaches an engine.
func (r *replayer) observe(i int, engine *mockengine.Server) http.Handler {
	engine.OnRequest = func(at time.Time) { r.arrivals <- arrival{i, at} }
	return mockfleet.AnswerRankTests(r.tokenizing.watch(engine))
}

func startNode(ctx context.Context, cfg Config) (address string, stop func() error, err error) {
	c, listening, ended := node.Defaults(), make(chan string, 1), make(chan error, 1)
	c.Name, c.Router.Address = "bench", "127.0.0.1:0"
	c.Router.OnListen = func(a net.Addr) { listening <- a.String() }
	ctx, cancel := context.WithCancel(ctx)
	go func() { ended <- node.Run(ctx, c, cfg.Log) }()
	select {
	case address = <-listening:
		return address, func() error { cancel(); return <-ended }, nil
	case err := <-ended:
		defer cancel()
		return "", nil, cmp.Or(err, ctx.Err())
	}
}

func (r *replayer) play(ctx context.Context) (err error) {
	requests := r.cfg.Trace.Requests
	order := make([]int, len(requests))
	for i := range order {
		order[i] = i
	}
	slices.SortStableFunc(order, func(a, b int) int { return cmp.Compare(requests[a].Time, requests[b].Time) })
	first, began := requests[order[0]].Time, time.Now()
	stepped := began
	for _, i := range order {
		if r.setup == Restart && r.sent == len(order)/2 {
			paused := time.Now()
			if err := r.restart(ctx); err != nil {
				return fmt.Errorf("restart: %w", err)
			}
			began = began.Add(time.Since(paused))
		}
		for r.now < requests[i].Time {
			to := min(requests[i].Time, r.stepEnd())
			// Lost time is not made up, since that would exceed the speed.
			if r.speed > 0 && r.wire != direct && r.sent > 0 {
				transport.Sleep(ctx, time.Duration(float64(to-r.now)/r.speed)-time.Since(stepped))
			}
			stepped = time.Now()
			if err := r.advance(ctx, to); err != nil {
				return err
			}
		}
		if err := r.send(ctx, i); err != nil {
			return fmt.Errorf("request %d: %w", i, err)
		}
	}
	r.result.Speed = (r.now - first).Seconds() / time.Since(began).Seconds()
	for r.open > 0 {
		if err := r.advance(ctx, r.now+tick); err != nil {
			return err
		}
	}
	slices.Sort(r.result.Delivery)
	slices.Sort(r.result.FirstToken)
	slices.Sort(r.result.Routing)
	if r.routers != nil {
		r.result.CPU, err = r.routers.cpu()
	}
	return err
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

func (r *replayer) restart(ctx context.Context) error {
	if r.routers != nil {
		return r.routers.replace(ctx)
	}
	r.deciders = newDeciders(r.result.Policy, len(r.deciders), r.fleet.Engines)
	return nil
}

// advance moves every engine's clock and waits for the resulting chunks.
func (r *replayer) advance(ctx context.Context, to time.Duration) error {
	r.now = to
	for _, engine := range r.fleet.Engines {
		if _, err := engine.Advance(to); err != nil {
			return err
		}
	}
	for ; r.due > 0; r.due-- {
		select {
		case c := <-r.chunks:
			if err := r.received(c); err != nil {
				return fmt.Errorf("request %d: %w", c.request, err)
			}
		case <-time.After(stallTimeout):
			return fmt.Errorf("%d response chunks did not arrive in %v", r.due, stallTimeout)
		}
	}
	return ctx.Err()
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

func (r *replayer) received(c chunk) error {
	if c.err != nil || !c.last {
		return c.err
	}
	r.result.Predicted += c.predicted
	if r.result.Policy.ours() && c.basis != "cache" && c.basis != "prefix" {
		r.result.Fallbacks++
	}
	if c.via != nil {
		return r.routers.finished(c.via)
	}
	return nil
}

// send returns when the request is queued at an engine.
func (r *replayer) send(ctx context.Context, i int) (err error) {
	tr := r.cfg.Trace
	output := max(int(tr.Requests[i].Output), 1)
	f := flight{prompt: tr.PromptTokens(i), output: output, delay: tokenizeTime(tr.PromptTokens(i))}
	var engine int
	if r.routers != nil {
		url, via := r.routers.route(r.sent, tr.Requests[i].Session)
		var routing time.Duration
		engine, routing, err = r.deliver(ctx, url, chunk{request: i, via: via}, output)
		if r.tokenizing.awaited() {
			routing += tokenizeTime(f.prompt)
		}
		f.delay, r.result.Routing = f.delay+routing, append(r.result.Routing, routing)
	} else {
		tokens := tr.AppendTokens(make([]uint32, 0, f.prompt+output), i)
		engine, f.progress = r.deciders[r.sent%len(r.deciders)](r.now, tokens, output)
		if r.wire == direct {
			err = r.fleet.Engines[engine].Submit(tokens, output)
		} else {
			_, _, err = r.deliver(ctx, r.fleet.URLs[engine], chunk{request: i}, output)
		}
	}
	r.flights[engine] = append(r.flights[engine], f)
	r.sent++
	r.open++
	return err
}

// deliver posts a request and returns the engine at which it arrived, and how long that took.
func (r *replayer) deliver(ctx context.Context, url string, c chunk, output int) (engine int, took time.Duration, err error) {
	path, body := r.requestBody(c.request, output)
	r.tokenizing.expect(body)
	sent := time.Now()
	r.sending.Go(func() {
		c.err = r.stream(ctx, url+path, body, &c)
		c.last = true
		r.chunks <- c
	})
	select {
	case a := <-r.arrivals:
		r.result.Delivery = append(r.result.Delivery, a.at.Sub(sent))
		return a.engine, a.at.Sub(sent), nil
	case failed := <-r.chunks: // the clocks are paused, so no chunk is due
		return 0, 0, cmp.Or(failed.err, errors.New("unexpected response"))
	case <-time.After(stallTimeout):
		return 0, 0, fmt.Errorf("reached no engine in %v", stallTimeout)
	}
}
