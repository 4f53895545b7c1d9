package scheduler

import (
	"context"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/routing/health"
	"github.com/kvcluster/kvcluster/router/routing/peers"
	"github.com/kvcluster/kvcluster/router/routing/policy"
	"github.com/kvcluster/kvcluster/router/routing/queue"
	"github.com/kvcluster/kvcluster/router/routing/upstream"
)

// maxChoices bounds how often one booking waits for the probe of a silent engine and chooses again.
const maxChoices = 3

// Request is what the scheduler needs to know to choose a rank for a request.
type Request struct {
	Targets []*Target
	Prompt  *policy.Prompt
	Credits func(dst []Credit) []Credit // returns each rank's cached tokens, by Target.Index; nil = unknown
	// PoolCredits is like Credits for what a rank holds together with its pool; nil = no pool holds the prompt.
	PoolCredits func(dst []Credit) []Credit
	// Holdings is like Credits for what the ranks could pull from each other; nil = the request names no source.
	Holdings    func(dst []policy.Holding) []policy.Holding
	Mixed       uint64 // the conversation's key if the request has scores but some targets have none; otherwise 0
	Fingerprint uint64 // a hash of the body, which is equal for a client's retries
	Generation  bool   // the request asks for generated tokens
	Unlisted    bool   // no engine lists the request's adapter, so the name may be mistyped
	Stays       bool   // Targets has a rank that is drained gradually, and keeps the conversation for now

	Terms      queue.Terms
	SkipsQueue bool
	// Waited is how long the queue has held the request, over all attempts. Book sets it, even if it fails.
	Waited  time.Duration
	Arrived time.Time // from when Terms.Deadline counts; zero = from the call of Book
	Bytes   int       // the memory of the request's body
	// Accepts reports whether a rank of the request's model may take the request, if the rank joins the fleet while
	// the request waits. If Accepts is nil, the request keeps its targets.
	Accepts func(*Target) bool

	fleet  int // the Scheduler.fleets of the first call of Book, which Targets reflects
	waiter waiter
}

// Credit is what the index reports for a request on one rank. The fields mean the same as in policy.Candidate.
type Credit struct{ Cached, Junction, Held int32 }

// Booking is a request in flight on one rank. Pass it to Scheduler.End exactly once.
type Booking struct {
	Target Target // a copy, because a long request must not keep the fleet's array alive
	policy.Booking
	Source       *Target // a copy of the rank that the request names for its Pull; nil = none
	pulledBefore float64 // see endedPull
	request      *Request
	began        time.Duration
	line         *line // nil if the request has not passed through a queue
}

// Outcome is the one classification of how an attempt ended. Health, learning, metrics and reports all read it.
type Outcome struct {
	Event        health.Event
	Cause        error
	Label        string // for metrics: the status of the response or of an error in its body, or a word
	Status       int    // the HTTP status that the attempt amounts to for its client; 0 = none
	Computed     bool   // the engine may have computed the prompt
	OutputTokens int    // the length of a complete response; 0 = unknown
	Counts       api.Counts
	// Compared is true if the engine's reported hit was compared with a complete score, or if a pool may explain
	// the hit. Unannounced is the number of tokens by which the hit exceeded that score.
	Compared    bool
	Unannounced int
}

// Available reports whether any target that passes the filter is healthy enough to take the request.
func (s *Scheduler) Available(r *Request, passes func(*Target) bool) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return r.available(s.now(), passes)
}

// Fallbacks returns up to n available engines among the targets that pass the filter, best first. It books
// nothing.
func (s *Scheduler) Fallbacks(r *Request, n int, passes func(*Target) bool) (engines []*upstream.Engine) {
	s.mu.Lock()
	defer s.mu.Unlock()
	left := func(t *Target) bool { return passes(t) && !slices.Contains(engines, t.Engine) }
	for now := s.now(); len(engines) < n && r.available(now, left); {
		s.list.build(r, Filter(r.Targets, left), now)
		engines = append(engines, s.list.targets[s.balancer.Cheapest(now, r.Prompt, s.list.candidates, 0)].Engine)
	}
	return engines
}

// Book books the request on the best of the targets, of which there must be at least one.
//
// Book may wait. The queue holds a generation while the ranks are full, and may end it with a *queue.Refusal. If the
// chosen engine has been silent, Book waits briefly for a probe of that engine, and chooses again unless the probe
// passes. If ctx ends during a wait, Book returns the context's error. After an error, nothing stays booked.
func (s *Scheduler) Book(ctx context.Context, r *Request, targets []*Target) (*Booking, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	b, err := s.bookTarget(ctx, r, targets)
	if err == nil && b.Source != nil {
		s.confirmSource(ctx, b)
	}
	return b, err
}

func (s *Scheduler) bookTarget(ctx context.Context, r *Request, targets []*Target) (*Booking, error) {
	for choices := 1; ; choices++ {
		b, err := s.awaitTurn(ctx, r, targets)
		if err != nil {
			return nil, err
		}
		if len(targets) == 1 || choices > maxChoices {
			return s.commit(b), nil
		}
		stands, err := s.confirm(ctx, b)
		if stands {
			return s.commit(b), nil
		}
		s.withdraw(b)
		if err != nil {
			return nil, err
		}
	}
}

// BookSent is Book for a request that a gateway has already sent to one of the targets. It never waits.
func (s *Scheduler) BookSent(r *Request, targets []*Target) *Booking {
	s.mu.Lock()
	defer s.mu.Unlock()
	r.Holdings = nil
	return s.commit(s.reserveAtOnce(r, targets))
}

// reserveAtOnce chooses a target without the queue, and reserves it.
func (s *Scheduler) reserveAtOnce(r *Request, targets []*Target) *Booking {
	now := s.syncPeers()
	s.list.build(r, targets, now)
	return s.reserve(now, r, s.balancer.Book(now, r.Prompt, s.list.candidates))
}

// reserve completes the policy's booking on a rank of s.list, so that other decisions see the request while this one
// waits. Either commit or withdraw must follow.
func (s *Scheduler) reserve(now time.Duration, r *Request, booked policy.Booking) *Booking {
	b := &Booking{Booking: booked, request: r, began: now}
	b.Target = s.list.targets[b.Index].detached()
	if r.Holdings != nil {
		s.chooseSource(now, b)
	}
	for _, share := range s.list.failing {
		share.PassOver()
	}
	for _, t := range s.list.cleared {
		s.test(t)
	}
	s.apply(&b.Target, health.Booked, 0, nil)
	s.count(b, 1)
	s.beginAdapter(b)
	return b
}

// commit makes a reserved booking final, and tells the other routers of its adapter.
func (s *Scheduler) commit(b *Booking) *Booking {
	if b.request.Prompt.Adapter != 0 && !b.request.Unlisted {
		s.announceAdapter(b)
	}
	return b
}

// withdraw takes a reserved booking off its rank's load.
func (s *Scheduler) withdraw(b *Booking) {
	s.endAdapter(b, false)
	s.balancer.Refund(b.Booking)
	s.count(b, -1)
	s.endTurn(b, policy.Spent{})
}

// syncPeers passes the changes in the other routers' work to the policy, and returns the current time.
func (s *Scheduler) syncPeers() time.Duration {
	now := s.now()
	s.cfg.Peers.Changes(func(key Key, work policy.Work) {
		if k := s.ranks[key]; k != nil {
			s.balancer.SetPeers(now, &k.load, work)
		}
	})
	return now
}

// count adds n to the requests in flight on the booking's rank, and publishes the rank's load to the other
// routers.
func (s *Scheduler) count(b *Booking, n int) {
	r := b.request
	k := b.Target.state
	b.Target.server.requests += n
	k.traffic.InFlight += uint64(n)
	s.traffic.InFlight += uint64(n)
	if k.generations == 0 {
		k.waitingSince = b.began
	}
	if r.Generation {
		k.generations += n
		if r.Prompt.Streamed {
			k.streams += n
		}
	}
	s.cfg.Peers.Publish(b.Target.Key, k.load.Work())
}

// Progress records that the booking's rank has produced output. It takes no lock. Only a generation counts,
// because a response such as a model list does not show that the rank can generate.
func (s *Scheduler) Progress(b *Booking) {
	if b.request.Generation {
		now := s.now()
		b.Target.state.progress.set(now)
		s.noteAlive(b.Target.server, now)
	}
}

// Progressed reports whether the rank has had output for any request since the booking, and whether it has had any
// within the last probe interval. It takes no lock.
func (s *Scheduler) Progressed(b *Booking) (since, lately bool) {
	last := b.Target.state.progress.get()
	return last > b.began, s.now()-last < s.cfg.ProbeInterval
}

// FirstToken records the first output of a stream, and returns the time since the booking.
func (s *Scheduler) FirstToken(b *Booking) time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	now := s.syncPeers()
	s.balancer.FirstToken(now, &b.Booking)
	s.count(b, 0)
	s.dispatch(now, b.Target.Model)
	if bucket := api.FirstTokenBucket(now - b.began); b.request.Generation {
		for _, c := range []*api.Counts{&s.traffic, &b.Target.state.traffic} {
			c.FirstTokens = append(c.FirstTokens, make([]uint32, max(bucket+1-len(c.FirstTokens), 0))...)
			c.FirstTokens[bucket]++
		}
	}
	return now - b.began
}

// End releases a booking and accounts for its outcome.
func (s *Scheduler) End(b *Booking, o *Outcome) {
	s.mu.Lock()
	defer s.mu.Unlock()
	t := &b.Target
	k := t.state
	if o.Counts.ReportedPromptTokens > 0 {
		b.Reported(int(o.Counts.ReportedTokens))
	}
	s.endPull(b, o)
	if o.Compared {
		k.hidden.add(o)
	}
	var engineTime policy.Spent
	if o.Computed {
		engineTime = s.balancer.EngineTime(&b.Booking, o.OutputTokens)
		s.balancer.Complete(s.syncPeers(), b.Booking, o.OutputTokens)
	} else {
		s.balancer.Refund(b.Booking)
	}
	s.count(b, -1)
	s.endAdapter(b, o.Computed)
	for _, c := range []*api.Counts{&s.traffic, &k.traffic} {
		c.Requests++
		c.Errors += o.Counts.Errors
		c.PromptTokens += o.Counts.PromptTokens
		c.BestTokens += o.Counts.BestTokens
		c.ReportedPredictedTokens += o.Counts.ReportedPredictedTokens
		c.PredictedTokens += o.Counts.PredictedTokens
		c.ReportedPromptTokens += o.Counts.ReportedPromptTokens
		c.ReportedTokens += o.Counts.ReportedTokens
	}
	event := s.trackGeneration(b, o.Event)
	s.apply(t, event, b.request.Fingerprint, o.Cause)
	if message := warnings[event]; message != "" && (event != health.Rejected || k.health.KeepsFailing()) {
		s.cfg.Warn(message, "engine", t.Engine.URL.String(), "status", o.Label, "error", o.Cause)
	}
	s.endTurn(b, engineTime)
}

// trackGeneration records whether the rank and its model generate, and returns the event for the
// rank's health. A response without generation does not show that generation works again.
func (s *Scheduler) trackGeneration(b *Booking, event health.Event) health.Event {
	k := b.Target.state
	model := b.Target.Model
	switch generation := b.request.Generation; {
	case generation && event == health.Served:
		k.generationFailed = false
		s.generates[model] = true
	case generation && event >= health.Rejected:
		k.generationFailed = true
	case event == health.Served && !s.generates[model]:
		s.generates[model] = false
	case event == health.Served && k.generationFailed:
		return health.Responded
	}
	return event
}

var warnings = map[health.Event]string{
	health.Refused:  "engine refused a request; sending it fewer",
	health.Failed:   "engine failed a request",
	health.Rejected: "engine keeps rejecting requests; sending it fewer unless the others reject as many",
}

// EngineUsedAdapters records the adapters that an engine's metrics show as used, with the latest use last. The
// report of a server with several ranks is ignored, because it does not say which rank used an adapter.
func (s *Scheduler) EngineUsedAdapters(e *upstream.Engine, names []string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.servers[e] == nil {
		return
	}
	for _, t := range s.servers[e].targets {
		for i := 0; t.RankHeader == "" && i < len(names); i++ {
			t.state.adapters.Use(policy.AdapterKey(names[i]))
		}
	}
}

// PeerUsedAdapter records that another router has sent a rank a request for an adapter.
func (s *Scheduler) PeerUsedAdapter(use peers.AdapterUse) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if k := s.ranks[use.Rank]; k != nil {
		k.adapters.Use(use.Key)
	}
}

// beginAdapter counts a booking in its rank's set of loaded adapters, until endAdapter.
func (s *Scheduler) beginAdapter(b *Booking) {
	if key := b.request.Prompt.Adapter; key != 0 {
		b.Target.state.adapters.Begin(key)
		b.Target.Engine.NoteAdapterRequest()
	}
}

func (s *Scheduler) endAdapter(b *Booking, computed bool) {
	key := b.request.Prompt.Adapter
	if key == 0 {
		return
	}
	if computed {
		b.Target.state.adapters.Use(key)
		s.announceAdapter(b)
	}
	b.Target.state.adapters.End(key)
}

func (s *Scheduler) announceAdapter(b *Booking) {
	s.cfg.Peers.AnnounceAdapter(peers.AdapterUse{Rank: b.Target.Key, Key: b.request.Prompt.Adapter})
}
