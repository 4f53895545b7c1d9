package routebench

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/kvcluster/kvcluster/chaos/mockengine"
	"github.com/kvcluster/kvcluster/cmd/internal/mockfleet"
	"github.com/kvcluster/kvcluster/cmd/internal/node"
	"github.com/kvcluster/kvcluster/cmd/internal/proxy"
	"github.com/kvcluster/kvcluster/cmd/internal/proxy/picker"
	"github.com/kvcluster/kvcluster/indexer/blockhash"
)

const (
	model     = "bench"
	blockSize = 16
	// tick is the longest stretch of trace time whose events form one batch.
	tick = 100 * time.Millisecond
)

type arrival struct {
	engine int
	at     time.Time
}

type response struct {
	request           int
	cached, predicted int
	basis             string
	err               error
}

// replayer plays one policy. Only the sending goroutines run beside it.
type replayer struct {
	cfg       Config
	result    *Result
	fleet     *mockfleet.Fleet
	proxyURL  string
	http      *http.Client
	arrivals  chan arrival
	responses chan response
	sending   sync.WaitGroup

	now      time.Duration
	open     map[int]int // request to engine
	loads    []picker.Load
	bookings map[int]picker.Booking
}

func replay(ctx context.Context, cfg Config, result *Result) (err error) {
	n := len(cfg.Trace.Requests)
	r := &replayer{
		cfg: cfg, result: result, http: &http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: 256}},
		arrivals: make(chan arrival, n), responses: make(chan response, n),
		open: map[int]int{}, loads: make([]picker.Load, cfg.Engines), bookings: map[int]picker.Booking{},
	}
	defer r.http.CloseIdleConnections()
	result.Requests, result.Computed = make([]int, cfg.Engines), make([]int, cfg.Engines)
	index := ""
	if result.Policy == Proxy {
		var stop func() error
		if index, stop, err = startNode(ctx, cfg); err != nil {
			return err
		}
		defer func() { err = errors.Join(err, stop()) }()
	}
	engines := mockengine.Config{Model: model, BlockSize: blockSize, Capacity: cfg.Capacity, Hash: mockengine.HashFast, Buffer: 1000}
	r.fleet, err = mockfleet.Start(cfg.Engines, engines, func(engine int, at time.Time) { r.arrivals <- arrival{engine, at} }, cfg.Log)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, r.fleet.Close()) }()
	if result.Policy == Proxy {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			return err
		}
		r.proxyURL = "http://" + l.Addr().String()
		if err := r.fleet.Proxy(ctx, proxy.Defaults(index), "engine", l); err != nil {
			return err
		}
	}
	defer r.sending.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	return r.play(ctx)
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

func (r *replayer) play(ctx context.Context) error {
	requests := r.cfg.Trace.Requests
	order := make([]int, len(requests))
	for i := range order {
		order[i] = i
	}
	slices.SortStableFunc(order, func(a, b int) int { return cmp.Compare(requests[a].Time, requests[b].Time) })
	for _, i := range order {
		for r.now < requests[i].Time {
			next := requests[i].Time
			if len(r.open) > 0 {
				next = min(next, r.now+tick)
			}
			if err := r.advance(ctx, next); err != nil {
				return err
			}
		}
		if err := r.send(ctx, i); err != nil {
			return err
		}
	}
	for len(r.open) > 0 {
		if err := r.advance(ctx, r.now+tick); err != nil {
			return err
		}
	}
	slices.Sort(r.result.Delivery)
	return nil
}

// advance moves every engine's clock and collects the responses of the finished requests.
func (r *replayer) advance(ctx context.Context, to time.Duration) error {
	r.now = to
	for _, engine := range r.fleet.Engines {
		finished, err := engine.Advance(to)
		for ; finished > 0 && err == nil; finished-- {
			err = r.record(<-r.responses)
		}
		if err != nil {
			return err
		}
	}
	return ctx.Err()
}

func (r *replayer) record(res response) error {
	if res.err != nil {
		return fmt.Errorf("request %d: %w", res.request, res.err)
	}
	engine, prompt := r.open[res.request], r.cfg.Trace.PromptTokens(res.request)
	delete(r.open, res.request)
	if booking, ok := r.bookings[res.request]; ok {
		booking.Release()
		delete(r.bookings, res.request)
	}
	out := r.result
	out.Prompt, out.Reused, out.Predicted = out.Prompt+prompt, out.Reused+res.cached, out.Predicted+res.predicted
	out.Requests[engine]++
	out.Computed[engine] += prompt - res.cached
	if out.Policy == Proxy && res.basis != "cache" {
		out.Fallbacks++
	}
	return nil
}

// send returns when the request is queued at an engine.
func (r *replayer) send(ctx context.Context, i int) error {
	tokens := r.cfg.Trace.AppendTokens(nil, i)
	body, err := json.Marshal(map[string]any{"model": model, "prompt": tokens, "max_tokens": max(r.cfg.Trace.Requests[i].Output, 1)})
	if err != nil {
		return err
	}
	base := r.choose(i, tokens)
	sent := time.Now()
	r.sending.Go(func() {
		res := response{request: i}
		res.err = r.post(ctx, base, body, &res)
		r.responses <- res
	})
	select {
	case a := <-r.arrivals:
		r.open[i] = a.engine
		r.result.Delivery = append(r.result.Delivery, a.at.Sub(sent))
		return nil
	case res := <-r.responses: // the clocks stand still, so this is a failure
		return fmt.Errorf("request %d: %w", res.request, cmp.Or(res.err, errors.New("unexpected response")))
	}
}

func (r *replayer) choose(i int, tokens []uint32) (baseURL string) {
	switch r.result.Policy {
	case Proxy:
		return r.proxyURL
	case RoundRobin:
		return r.fleet.URLs[len(r.result.Delivery)%r.cfg.Engines]
	}
	keys := blockhash.AppendSequence(nil, blockhash.AppendTokens(nil, tokens[:max(len(tokens)-1, 0)], blockSize, blockhash.Seed))
	candidates := make([]picker.Candidate, r.cfg.Engines)
	for e, engine := range r.fleet.Engines {
		candidates[e] = picker.Candidate{Load: &r.loads[e], Cached: engine.Cached(keys)}
	}
	r.bookings[i] = picker.Pick(len(tokens), candidates)
	return r.fleet.URLs[r.bookings[i].Index]
}

func (r *replayer) post(ctx context.Context, base string, body []byte, out *response) error {
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, base+"/v1/completions", bytes.NewReader(body))
	if err != nil {
		return err
	}
	res, err := r.http.Do(req)
	if err != nil {
		return err
	}
	defer res.Body.Close()
	raw, err := io.ReadAll(res.Body)
	if err != nil {
		return err
	}
	if res.StatusCode != http.StatusOK {
		return fmt.Errorf("%s: %s", res.Status, bytes.TrimSpace(raw))
	}
	var completion struct {
		Usage struct {
			Details struct {
				Cached int `json:"cached_tokens"`
			} `json:"prompt_tokens_details"`
		}
	}
	err = json.Unmarshal(raw, &completion)
	out.cached, out.basis = completion.Usage.Details.Cached, res.Header.Get("X-Kvcluster-Basis")
	out.predicted, _ = strconv.Atoi(res.Header.Get("X-Kvcluster-Predicted-Tokens")) // only the proxy sets it
	return err
}
