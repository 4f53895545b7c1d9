package mockengine

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/kvcluster/kvcluster/chaos/driver"
	"github.com/kvcluster/kvcluster/chaos/trace"
	"github.com/kvcluster/kvcluster/transport"
)

// prompts gives a scheduler the content of its requests: a driver.Plan, or a Server's jobs.
type prompts interface {
	Trace() *trace.Trace
	Namespace(request int) driver.Namespace
	Tokens(request int, output bool) int
	AppendTokens(dst []uint32, request, from, to int) []uint32
}

// job is a request that arrived over HTTP.
type job struct {
	ns     driver.Namespace
	tokens []uint32 // prompt and output
	prompt int
	queued time.Duration
	cached int // valid once first is closed
	// first is closed at the first output token, and done at the last.
	first, done chan struct{}
}

// Progress reports the first or the last output token of a request.
type Progress struct {
	Request int           // counts the server's requests from 1, in order of arrival
	Done    bool          // false for the first token
	Cached  int           // prompt tokens that were not computed
	Elapsed time.Duration // engine time since the request arrived
}

type jobs map[int]*job

func (jobs) Trace() *trace.Trace                { return nil } // read only for planned arrivals
func (j jobs) Namespace(i int) driver.Namespace { return j[i].ns }
func (j jobs) Tokens(i int, output bool) int {
	if output {
		return len(j[i].tokens)
	}
	return j[i].prompt
}
func (j jobs) AppendTokens(dst []uint32, i, from, to int) []uint32 {
	return append(dst, j[i].tokens[from:to]...)
}

// Server is one mock engine that takes its requests from HTTP (ServeHTTP) instead of a trace.
// Its clock moves only in Advance, so a caller can run it in virtual time.
type Server struct {
	// OnRequest, if set before serving, is called once a request is queued, with the time
	// at which its HTTP handler began.
	OnRequest func(received time.Time)
	// OnProgress, if set before serving, is called by Advance. It must not call the server.
	OnProgress func(Progress)

	mu      sync.Mutex
	engine  *publisher
	sched   *scheduler
	jobs    jobs
	waiting []*task
	next    int
}

// NewServer opens the sockets of one engine. Of cfg it uses the model, format, cache, speed
// and socket settings.
func NewServer(cfg Config, net transport.Network) (*Server, error) {
	cfg.Workers, cfg.Ranks, cfg.Trace, cfg.Generate = 1, 1, nil, trace.DefaultGenerate(1)
	f, err := New(cfg)
	if err != nil {
		return nil, err
	}
	if err := f.Open(net); err != nil {
		return nil, err
	}
	s := &Server{engine: f.publishers[0], sched: f.publishers[0].mu.sched, jobs: jobs{}}
	s.sched.plan, s.sched.requests = s.jobs, nil
	return s, nil
}

// Close closes the event sockets. Advance and Run must have returned.
func (s *Server) Close() error { return s.engine.pub.Close() }

// Cached returns how many leading tokens the device cache holds of a prompt, given as its
// sequence hashes.
func (s *Server) Cached(pathKeys []uint64) int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.sched.pool.prefix(pathKeys) * s.sched.cfg.BlockSize
}

func (s *Server) submit(j *job) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if limit := s.sched.cfg.Capacity * s.sched.cfg.BlockSize; len(j.tokens) > limit {
		return fmt.Errorf("prompt and output have %d tokens; the cache holds %d", len(j.tokens), limit)
	}
	j.queued, j.first, j.done = s.sched.now, make(chan struct{}), make(chan struct{})
	s.next++
	s.jobs[s.next] = j
	s.waiting = append(s.waiting, s.sched.newTask(s.next))
	s.admit()
	return nil
}

// admit starts one prefill at a time. As in vLLM, a request looks up the cache when its turn
// comes, so it reuses the prompts that were queued before it.
func (s *Server) admit() {
	for len(s.waiting) > 0 && s.sched.busy <= s.sched.now && s.sched.admit(s.waiting[0]) {
		s.jobs[s.waiting[0].request].cached = s.waiting[0].computed
		s.waiting = s.waiting[1:]
	}
}

// Advance runs the engine up to a time, publishes the events as one batch, and returns the
// number of requests that finished.
func (s *Server) Advance(to time.Duration) (finished int, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	sched := s.sched
	for len(sched.running) > 0 && sched.running[0].at <= to {
		t, before := sched.running[0], sched.stats.Finished
		j, decoding := s.jobs[t.request], t.prefilled
		sched.step()
		done := sched.stats.Finished > before
		switch {
		case done:
			close(j.done)
			delete(s.jobs, t.request)
			finished++
		case t.prefilled && !decoding:
			close(j.first)
		default:
			continue
		}
		if s.OnProgress != nil {
			s.OnProgress(Progress{Request: t.request, Done: done, Cached: j.cached, Elapsed: sched.now - j.queued})
		}
		s.admit()
	}
	sched.now = max(sched.now, to)
	if len(sched.out.events) > 0 {
		out := sched.take()
		err = s.engine.publish(out.events, out.records)
	}
	return finished, err
}

// Run advances the engine in real time until ctx ends.
func (s *Server) Run(ctx context.Context) error {
	began, tick := time.Now(), time.NewTicker(s.sched.cfg.Step)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
			if _, err := s.Advance(time.Since(began)); err != nil {
				return err
			}
		}
	}
}
