package scheduler

import (
	"context"
	"time"

	"github.com/kvcluster/kvcluster/router/routing/health"
	"github.com/kvcluster/kvcluster/router/routing/policy"
	"github.com/kvcluster/kvcluster/router/routing/request"
)

const (
	// missesToDoubt is the number of pulls from or to a rank that must miss in a row before the rank is reported. An
	// eviction on the source explains a single miss.
	missesToDoubt = 3
	// maxUnreported bounds the pulls of one engine that await a reading of its counter.
	maxUnreported = 64
)

// rankPulls is what the pulls from and to one rank have shown.
type rankPulls struct {
	missedAsTarget, missedAsSource int           // in a row
	introduceFrom                  time.Duration // the end of the pause after a failed introduction
}

// pullsFail reports whether the rank's peers cannot pull from it, or it cannot pull from them.
func (t *Target) pullsFail() bool {
	if t.Peer == nil {
		return false
	}
	missed := max(t.state.pulls.missedAsTarget, t.state.pulls.missedAsSource)
	return missed >= missesToDoubt || t.Peer.Source == request.Source{}
}

// offer returns what a listed target could pull for the request. The holdings must have been read.
func (l *shortlist) offer(now time.Duration, t *Target) policy.Offer {
	if t.Peer == nil || t.Index == unscored || !l.holdings.Leads(t.Peer.longestNear(l), t.Index) {
		return policy.Offer{}
	}
	return l.holdings.BestOffer(now, t.Index, t.Peer.partners, func(j int) bool { return t.Peer.sources[j].answers() })
}

// chooseSource gives a booking on a rank of s.list its source, if it should have one.
func (s *Scheduler) chooseSource(now time.Duration, b *Booking) {
	r := b.request
	t := s.list.targets[b.Index]
	s.balancer.TakeOffer(now, r.Prompt, &s.list.candidates[b.Index], &b.Booking, s.list.offer(now, t))
	if b.Pull != nil {
		b.Source = new(t.Peer.sources[b.Pull.Partner].detached())
	}
}

// confirmSource drops the booking's source unless that has shown a sign of life lately, or passes a probe now. A pull
// from a frozen source would delay the request by 8 s. confirmSource may release the lock.
func (s *Scheduler) confirmSource(ctx context.Context, b *Booking) {
	e := b.Source.server
	alive := func() bool {
		last := e.lastAlive.get()
		return last != 0 && s.now()-last <= s.trustFor()
	}
	if !alive() {
		_ = s.awaitProbe(ctx, e) // the caller notices the end of ctx
	}
	if !alive() || !b.Source.answers() {
		b.DropSource()
		return
	}
	now := s.now()
	b.Pull.Send(now)
	b.pulledBefore = b.Target.server.pulled.tokens
	connect(now, &b.Target, b.Source)
}

// DropSource records that the request names no source after all.
func (b *Booking) DropSource() {
	b.Pull = nil
	b.Source = nil
}

// MayReceive reports whether a gateway may send the booking's request, with its source, to t instead.
func (b *Booking) MayReceive(t *Target) bool {
	if b.Source == nil {
		return true
	}
	return t.Peer != nil && t.state != b.Source.state && t.layout() == b.Source.layout() && t.Peer.Weights.Matches(b.Source.Peer.Weights)
}

// endedPull is a pull whose request has ended.
type endedPull struct {
	*policy.Pull
	target, source *rank
	pulledBefore   float64 // pulledCounter.tokens when the request was sent
}

func (p endedPull) report(now time.Duration, pulled int) {
	p.Report(now, pulled)
	if p.Result() == policy.PullArrived {
		p.target.pulls.missedAsTarget = 0
		p.source.pulls.missedAsSource = 0
		return
	}
	p.target.pulls.missedAsTarget++
	p.source.pulls.missedAsSource++
}

// endPull learns from a response whether its pull has arrived. By default vLLM states no cached tokens, and the pull
// then awaits a reading of the engine's counter.
func (s *Scheduler) endPull(b *Booking, o *Outcome) {
	if b.Pull == nil || b.Pull.Result() != policy.PullPending || o.Counts.PromptTokens == 0 {
		return
	}
	p := endedPull{b.Pull, b.Target.state, b.Source.state, b.pulledBefore}
	switch counter := &b.Target.server.pulled; {
	case o.Counts.ReportedPromptTokens > 0:
		p.report(s.now(), int(o.Counts.ReportedTokens)-p.From)
	case o.Event == health.Served && len(counter.unreported) < maxUnreported:
		counter.unreported = append(counter.unreported, p)
	}
}

// pulledCounter follows an engine's count of the tokens that it has pulled. The count includes the pulls of other
// requests and routers, so it may hide a miss, but never shows one that did not happen.
type pulledCounter struct {
	tokens     float64 // at the last reading
	unreported []endedPull
	reading    bool
}

// readPulled starts to read an engine's counter, if any pulls await that.
func (s *Scheduler) readPulled(e *server) {
	pulls := e.pulled.unreported
	if len(pulls) == 0 || e.pulled.reading {
		return
	}
	e.pulled.unreported = nil
	e.pulled.reading = true
	go func() {
		tokens, counted := e.PulledTokens()
		s.mu.Lock()
		defer s.mu.Unlock()
		e.pulled.reading = false
		if !counted {
			return
		}
		e.pulled.tokens = tokens
		for _, p := range pulls {
			if tokens >= p.pulledBefore { // otherwise the engine has restarted
				p.report(s.now(), int(min(tokens-p.pulledBefore, float64(p.To))))
			}
		}
	}()
}
