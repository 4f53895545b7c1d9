package mockengine

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/kvcluster/kvcluster/chaos/mock/enginemodel"
	"github.com/kvcluster/kvcluster/chaos/mock/trace"
	"github.com/kvcluster/kvcluster/transport"
)

// prompts gives a scheduler the content of its requests: a driver.Plan, or a Server's jobs.
type prompts interface {
	Trace() *trace.Trace
	Namespace(request int) Namespace
	Tokens(request int, output bool) int
	AppendTokens(dst []uint32, request, from, to int) []uint32
}

// job is a request that arrived over HTTP.
type job struct {
	ns     Namespace
	tokens []uint32 // prompt and output
	prompt int
	task   *task
	source PullSource // zero = none
	// resumes is the time until which the job waits for a frozen source.
	resumes time.Duration
	queued  time.Duration
	cached  int // valid once first is closed
	// admitted is set once the job has its slot and memory.
	admitted bool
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

func (jobs) Trace() *trace.Trace         { return nil } // read only for planned arrivals
func (j jobs) Namespace(i int) Namespace { return j[i].ns }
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
	// OnSource, if set before serving, is called for each request that names a source.
	OnSource func(PullSource)

	peers *PullNetwork // nil = no p2p tier; set before serving

	mu     sync.Mutex
	engine *publisher
	sched  *scheduler
	jobs   jobs
	model  *enginemodel.Engine
	now    time.Duration
	next   int
	// endedOutput is the output tokens of the requests that have ended.
	endedOutput  int
	pulledTokens int
	stalled      []*job // wait for a frozen source, in order of arrival
	state        processState
	thawed       chan struct{} // is closed when the state frozen ends
}

// processState says whether a Server's process runs.
type processState int

const (
	running processState = iota
	frozen
	crashed
)

func (s *Server) currentState() processState {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.state
}

// NewServer opens the sockets of one engine. Of cfg it uses the model, format, cache, speed
// and socket settings.
func NewServer(cfg Config, net transport.Network) (*Server, error) {
	cfg.Workers, cfg.Ranks, cfg.Trace, cfg.Generate = 1, 1, nil, trace.DefaultGenerate(1)
	f, err := New(cfg)
	if err != nil {
		return nil, err
	}
	if err := hardwareOf(f.publishers[0].cfg).Validate(); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrConfig, err)
	}
	if err := f.Open(net); err != nil {
		return nil, err
	}
	s := &Server{engine: f.publishers[0], sched: f.publishers[0].mu.sched, jobs: jobs{}}
	s.sched.plan, s.sched.requests = s.jobs, nil
	s.dropRequests()
	return s, nil
}

func hardwareOf(cfg *Config) enginemodel.Hardware {
	return cmp.Or(cfg.Hardware, enginemodel.Hardware{
		Pass: 1 / cfg.DecodeRate, Token: 1 / cfg.PrefillRate,
		BatchTokens: cmp.Or(cfg.PrefillChunk, math.MaxInt), Slots: cmp.Or(cfg.Slots, math.MaxInt), KVTokens: math.MaxInt,
	})
}

// dropRequests starts an idle engine model. The dropped requests never get a response.
func (s *Server) dropRequests() {
	clear(s.jobs)
	s.stalled = nil
	s.model = enginemodel.New(hardwareOf(s.sched.cfg), (*serverHost)(s))
}

// Close closes the event sockets. Advance and Run must have returned.
func (s *Server) Close() error { return s.engine.pub.Close() }

func (s *Server) submit(j *job) error {
	if err := s.accept(j); err != nil {
		return err
	}
	resumes := s.pull(j)
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case s.jobs[j.task.request] == nil: // the server has crashed meanwhile
	case resumes > s.now:
		j.resumes = resumes
		s.stalled = append(s.stalled, j)
	default:
		s.start(j)
	}
	return nil
}

// accept numbers a job, and computes its hashes.
func (s *Server) accept(j *job) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if limit := s.sched.cfg.Capacity * s.sched.cfg.BlockSize; len(j.tokens) > limit {
		return fmt.Errorf("prompt and output have %d tokens; the cache holds %d", len(j.tokens), limit)
	}
	j.queued, j.first, j.done = s.now, make(chan struct{}), make(chan struct{})
	s.next++
	s.jobs[s.next] = j
	j.task = s.sched.newTask(s.next)
	return nil
}

func (s *Server) start(j *job) {
	s.model.Submit(s.now, j.task.request, j.prompt, len(j.tokens)-j.prompt)
}

// resumeStalled starts the jobs whose wait for a source ends by a time, each at its own time.
func (s *Server) resumeStalled(by time.Duration) {
	slices.SortStableFunc(s.stalled, func(a, b *job) int { return cmp.Compare(a.resumes, b.resumes) })
	for len(s.stalled) > 0 && s.stalled[0].resumes <= by {
		j := s.stalled[0]
		s.stalled = s.stalled[1:]
		s.now = max(s.now, j.resumes)
		s.sched.now = s.now
		s.model.Advance(s.now)
		s.start(j)
	}
}

// abort drops a job whose client has gone, unless the job has ended. Its computed blocks stay cached.
func (s *Server) abort(j *job) {
	s.mu.Lock()
	defer s.mu.Unlock()
	id := j.task.request
	if s.jobs[id] == nil {
		return
	}
	s.model.Generated(s.now, func(decoding, tokens int) {
		if decoding == id {
			s.endedOutput += tokens
		}
	})
	s.model.Abort(s.now, id)
	if j.admitted {
		s.sched.pool.release(j.task.held)
	}
	delete(s.jobs, id)
	s.stalled = slices.DeleteFunc(s.stalled, func(other *job) bool { return other == j })
}

// Advance runs the engine up to a time, publishes the events as one batch, and returns the
// number of requests that finished.
func (s *Server) Advance(to time.Duration) (finished int, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.state == frozen {
		return 0, nil
	}
	sched, before := s.sched, len(s.jobs)
	s.resumeStalled(to)
	s.now = max(s.now, to)
	sched.now = s.now
	s.model.Advance(s.now)
	if !sched.prof.storeAtEnd {
		s.model.Generated(s.now, (*serverHost)(s).storeOutput)
	}
	if len(sched.out.events) > 0 {
		out := sched.take()
		err = s.engine.publish(out.events, out.records)
	}
	return before - len(s.jobs), err
}

// Next returns the earliest time at which a request can get its first or last token, or enginemodel.Never.
func (s *Server) Next() time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	next := s.model.Next()
	for _, j := range s.stalled {
		next = min(next, j.resumes)
	}
	return next
}

// serverHost connects the engine model to the scheduler's caches. Its methods run under Server.mu.
type serverHost Server

func (s *serverHost) Admit(id int) (cached int, ok bool) {
	j := s.jobs[id]
	j.admitted = s.sched.reserve(j.task)
	j.cached = j.task.computed
	return j.cached, j.admitted
}

func (s *serverHost) Scheduled(id, tokens int) {
	s.sched.commit(s.jobs[id].task, s.sched.prof.blocks(tokens, s.sched.cfg.BlockSize), false)
}

// storeOutput stores the blocks that generated tokens have filled, each with its own event.
func (s *serverHost) storeOutput(id, tokens int) {
	t := s.jobs[id].task
	for filled := min(s.sched.prof.blocks(t.prompt+tokens, s.sched.cfg.BlockSize), len(t.keys)); t.done < filled; {
		s.sched.commit(t, t.done+1, true)
	}
}

func (s *serverHost) FirstToken(id int, now time.Duration) {
	close(s.jobs[id].first)
	s.report(id, now, false)
}

func (s *serverHost) Finished(id int, now time.Duration) {
	j := s.jobs[id]
	if s.sched.prof.storeAtEnd {
		s.sched.commit(j.task, len(j.task.keys), true)
	} else {
		s.storeOutput(id, len(j.tokens)-j.prompt)
	}
	s.sched.finish(j.task)
	s.endedOutput += len(j.tokens) - j.prompt
	close(j.done)
	s.report(id, now, true)
	delete(s.jobs, id)
}

func (s *serverHost) report(id int, now time.Duration, done bool) {
	if j := s.jobs[id]; s.OnProgress != nil {
		s.OnProgress(Progress{Request: id, Done: done, Cached: j.cached, Elapsed: now - j.queued})
	}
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
