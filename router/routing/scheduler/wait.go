package scheduler

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/router/routing/health"
	"github.com/kvcluster/kvcluster/router/routing/policy"
	"github.com/kvcluster/kvcluster/router/routing/queue"
)

// unscored is the Target.Index of a rank that joined the fleet after a request was scored.
const unscored = -1

// lineKey names the models of a request's first and last target. They differ if several models serve one name.
type lineKey struct{ first, last string }

func (k lineKey) has(model string) bool { return model == k.first || model == k.last }

// line is the queue for the ranks of a model.
type line struct {
	*queue.Queue
	lineKey
	targets []*Target // the model's targets that are not draining, as of fleet
	fleet   int       // see Scheduler.fleets
	loads   []*policy.Load
}

func (s *Scheduler) lineFor(r *Request) *line {
	key := lineKey{r.Targets[0].Model, r.Targets[len(r.Targets)-1].Model}
	if l := s.lines[key]; l != nil {
		return l
	}
	l := &line{lineKey: key}
	l.Queue = queue.New(&s.balancer, queue.Config{Ranks: func() []*policy.Load { return s.inService(l) }, Peers: s.cfg.Peers.Busy})
	s.lines[key] = l
	return l
}

func (s *Scheduler) targetsOf(l *line) []*Target {
	if l.fleet != s.fleets {
		l.fleet = s.fleets
		l.targets = Filter(s.targets, func(t *Target) bool { return l.has(t.Model) && !t.Draining })
	}
	return l.targets
}

// inService returns the ranks whose room counts. A flood makes all engines answer their probes and tests late, and must
// not be let in for that, so doubted ranks count while there is no better one.
func (s *Scheduler) inService(l *line) []*policy.Load {
	now := s.now()
	l.loads = l.loads[:0]
	for _, t := range s.targetsOf(l) {
		if t.state.health.State() == health.Serving || t.condition(now) == health.InService {
			l.loads = append(l.loads, &t.state.load)
		}
	}
	if len(l.loads) > 0 {
		return l.loads
	}
	for _, t := range s.targetsOf(l) {
		switch t.condition(now) {
		case health.Paced: // such a rank gets the requests, so the room of the doubted ones says nothing
			return nil
		case health.Doubted:
			l.loads = append(l.loads, &t.state.load)
		}
	}
	return l.loads
}

// waiter is the queue.Host of a request. The scheduler's lock guards it.
type waiter struct {
	queue.Request
	scheduler *Scheduler
	request   *Request
	line      *line
	targets   []*Target
	fleet     int // the Scheduler.fleets that targets reflects

	// The queue's decision sets booking or refusal, and closes decided unless that is nil.
	booking *Booking
	refusal *queue.Refusal
	decided chan struct{}
}

// Candidates implements queue.Host.
func (w *waiter) Candidates(now time.Duration) []policy.Candidate {
	s := w.scheduler
	if w.fleet != s.fleets && w.request.Accepts != nil {
		w.followFleet()
	}
	if w.request.Stays {
		w.dropEndedDrains()
	}
	s.list.build(w.request, w.targets, now)
	return s.list.candidates
}

// followFleet drops the targets that have left or have begun to drain, and adds the ranks that have joined. The
// request's scores do not cover those, but a new rank caches nothing. If no target would remain, the request keeps
// its old ones.
func (w *waiter) followFleet() {
	s := w.scheduler
	context := slices.MinFunc(w.targets, func(a, b *Target) int { return cmp.Compare(a.MaxTokens, b.MaxTokens) }).MaxTokens
	targets := slices.DeleteFunc(slices.Clone(w.targets), func(t *Target) bool {
		k := t.state
		if k.target != nil && t.inPeriod(time.Now()) && k.target.Period == t.Period {
			return false
		}
		return k.target == nil || k.target.Draining || k.joined > w.fleet
	})
	for _, t := range s.targetsOf(w.line) {
		if t.state.joined > w.fleet && t.MaxTokens >= context && w.request.Accepts(t) {
			joined := *t
			joined.Index = unscored
			joined.Unindexed = true
			joined.Pool = NoPool
			targets = append(targets, &joined)
		}
	}
	if len(targets) > 0 {
		w.targets = targets
		w.fleet = s.fleets
	}
}

// Send implements queue.Host.
func (w *waiter) Send(now time.Duration, candidates []policy.Candidate, i int) {
	s := w.scheduler
	w.booking = s.reserve(now, w.request, s.balancer.Assign(now, w.Prompt, candidates, i))
	w.booking.line = w.line
	w.wake()
}

// Refuse implements queue.Host.
func (w *waiter) Refuse(_ time.Duration, why *queue.Refusal) {
	w.refusal = why
	w.wake()
}

func (w *waiter) wake() {
	w.targets = nil // a long request must not keep the fleet's array alive
	if w.decided != nil {
		close(w.decided)
	}
}

func (w *waiter) waits() bool { return w.booking == nil && w.refusal == nil }

// awaitTurn reserves a rank for a request. It releases the lock while the queue holds the request.
func (s *Scheduler) awaitTurn(ctx context.Context, r *Request, targets []*Target) (*Booking, error) {
	if !r.Generation || r.SkipsQueue || !s.cfg.Peers.AllQueue() {
		return s.reserveAtOnce(r, targets), nil
	}
	now := s.syncPeers()
	r.fleet = cmp.Or(r.fleet, s.fleets)
	w := &r.waiter
	*w = waiter{Request: w.Request, scheduler: s, request: r, line: s.lineFor(r), targets: targets, fleet: r.fleet}
	w.Terms = r.Terms
	w.Prompt = r.Prompt
	w.Bytes = r.Bytes
	w.Host = w
	w.Arrival = now
	if !r.Arrived.IsZero() {
		w.Arrival = r.Arrived.Sub(s.began)
	}
	w.line.Add(now, &w.Request)
	if w.waits() {
		s.watch(now, w.line)
	}
	if w.waits() {
		w.decided = make(chan struct{})
		s.mu.Unlock()
		select {
		case <-w.decided:
		case <-ctx.Done():
		}
		s.mu.Lock()
		r.Waited += s.now() - now
	}
	switch {
	case w.waits():
		w.line.Remove(&w.Request)
		return nil, ctx.Err()
	case w.refusal != nil:
		return nil, w.refusal
	case w.decided != nil && ctx.Err() != nil:
		s.withdraw(w.booking)
		return nil, ctx.Err()
	}
	return w.booking, nil
}

// watch has a line with a new waiting request polled, and keeps all waiting requests within their memory.
func (s *Scheduler) watch(now time.Duration, l *line) {
	if !slices.Contains(s.waiting, l) {
		s.waiting = append(s.waiting, l)
	}
	if s.poll == nil {
		s.poll = time.AfterFunc(l.Next()-now, s.pollLines)
	}
	for limit := s.cfg.HeldMemory(); s.heldBytes() > limit; {
		slices.MaxFunc(s.waiting, func(a, b *line) int { return cmp.Compare(a.Bytes(), b.Bytes()) }).Shed(now)
	}
}

func (s *Scheduler) heldBytes() (bytes int) {
	for _, l := range s.waiting {
		bytes += l.Bytes()
	}
	return bytes
}

// pollLines dispatches the waiting requests, and runs again while there are any. It takes the lock.
func (s *Scheduler) pollLines() {
	s.mu.Lock()
	defer s.mu.Unlock()
	now := s.syncPeers()
	next := queue.Never
	for _, l := range s.waiting {
		l.Dispatch(now)
		next = min(next, l.Next())
	}
	s.waiting = slices.DeleteFunc(s.waiting, func(l *line) bool { return l.Len() == 0 })
	if next == queue.Never {
		s.poll = nil
	} else {
		s.poll.Reset(next - now)
	}
}

// dispatch sends the requests for which a rank of a model has made room.
func (s *Scheduler) dispatch(now time.Duration, model string) {
	for _, l := range s.waiting {
		if l.has(model) {
			l.Dispatch(now)
		}
	}
}

// endTurn charges a request's tenant with the engine time that the request has used, and fills the request's room.
func (s *Scheduler) endTurn(b *Booking, engineTime policy.Spent) {
	if b.line != nil {
		b.line.Done(&b.request.waiter.Request, engineTime)
	}
	if len(s.waiting) > 0 {
		s.dispatch(s.syncPeers(), b.Target.Model)
	}
}

// Waiting returns the waiting requests by model, priority and tenant, in no order.
func (s *Scheduler) Waiting() (rows []queue.Backlog) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, l := range s.waiting {
		for _, row := range l.Backlogs(s.now()) {
			row.Model = l.first
			rows = append(rows, row)
		}
	}
	return rows
}

// maxGauging bounds the engines whose gauges are read at once, and so the cost of the readings in a large fleet.
const maxGauging = 64

// readGauges starts to ask an engine for its running and waiting requests, if the policy wants that for any of its
// ranks. After a failure, the ranks count as full only by their streams.
func (s *Scheduler) readGauges(e *server, now time.Duration) {
	if e.gauging || s.gauging >= maxGauging {
		return
	}
	for _, t := range e.targets {
		if t.state.load.WantsGauge(now) {
			e.gauging = true
		}
	}
	if !e.gauging {
		return
	}
	s.gauging++
	go func() {
		gauges, err := e.Gauges()
		s.mu.Lock()
		defer s.mu.Unlock()
		e.gauging = false
		s.gauging--
		if err != nil {
			s.cfg.Log.Debug("cannot read an engine's count of waiting requests", "engine", e.URL.String(), "error", err)
		}
		for _, t := range e.targets {
			if g, ok := gauges.Of(t.RankHeader); ok && err == nil {
				s.balancer.Gauge(s.syncPeers(), &t.state.load, g.Running, g.Waiting)
			} else {
				t.state.load.GaugeFailed()
			}
		}
	}()
}
