package policy

import "time"

// Booking is a request in flight. End it with exactly one call of Complete, Finish or Refund.
type Booking struct {
	Index      int  // of the chosen candidate
	Credited   int  // leading tokens that recent requests have brought to the rank, if the index lacks some
	Unscored   bool // as in Prompt; the caller may set it for the chosen rank
	Buffered   bool // set before FirstToken if that came late, so that only the whole duration is measured
	uncertain  bool // like Unscored, but found by the policy: its hit is unknown, or it loads an adapter
	blocked    bool // it waits for an adapter slot, so its delay shows neither speed nor slots
	marked     bool // its previous turn is Marked
	prompt     int  // tokens
	proof      int  // see Candidate.proof
	samples    int  // that it asks for; share.Requests is bounded
	load       *Load
	share      Work     // its part of the load
	recent     float32  // its part of Load.recent
	unstreamed int32    // its part of Load.unstreamed
	credited   []uint64 // strides

	LoadsFromPool bool // the rank is believed to, if it has a pool
	PoolTrusted   bool // its registration or its responses support that belief
	SilentTier    bool // see Load.SilentTier
	poolTest      poolTest

	waiting, decoding bool    // a stream before and after its first token
	work, ahead       float64 // its prefill, and the backlog that it found; see prefillWork
	misjudged         float64 // what work lacks; see Counted
	arrivals          int     // Load.arrivals, including it
	workMark          float64 // Load.work, including it
	// The start of the phase under way: the booking, or the first token of a stream.
	since             time.Duration
	requests, context float64 // of the rank at that time
}

// Assign is the last step of Book. It books the request on candidate i.
func (l *Ledger) Assign(now time.Duration, p *Prompt, candidates []Candidate, i int) Booking {
	c := &candidates[i]
	k := c.Load
	token, _ := l.seconds(k)
	b := Booking{
		Index:    i,
		load:     k,
		share:    Work{Requests: p.sequences(), Tokens: max(p.Tokens-c.Cached, 0), Context: p.context()},
		prompt:   p.Tokens,
		samples:  max(p.Samples, 1),
		blocked:  c.Adapter == AdapterBlocked,
		marked:   p.Previous.Evidence == Marked,
		waiting:  p.Streamed,
		Unscored: p.Unscored,
		work:     prefillWork(int(c.indexed+max(c.Awaited, c.pooled)), p.Tokens),
		ahead:    max(k.prefillEnd-now.Seconds(), 0) / token,
		credited: l.credits.grant(k, p.beyond(int(c.indexed))),
	}
	if c.Awaited > 0 {
		b.Credited = int(c.indexed + c.Awaited)
	}
	b.share.Further = b.share.Requests - 1
	b.proof = c.proof(p)
	b.notePool(p, c)
	b.SilentTier = k.SilentTier()
	b.uncertain = c.hitUnknown() || c.Adapter != AdapterReady
	if p.Streamed {
		b.share.Queued = b.share.Tokens
	} else {
		b.unstreamed = int32(b.share.Tokens)
	}
	k.unstreamed += b.unstreamed
	l.batch += (float64(k.requests) - l.batch) / fleetMemory
	l.samples.add(float64(b.share.Requests), fleetMemory)
	k.add(b.share)
	l.enqueue(now, k, b.work)
	if b.waiting {
		if k.waiting == 0 {
			l.expectFirstToken(now, k)
		}
		k.waiting++
	}
	k.arrivals += b.share.Requests
	perRequest := requestShare * l.charged.add(float64(b.share.Tokens), outputMemory) * idleRecentWeight / l.recentWeight()
	b.recent = float32(b.share.Tokens+1) + float32(perRequest)*float32(b.share.Requests) // a fully cached request still breaks ties
	k.recent += b.recent
	b.arrivals = k.arrivals
	b.workMark = k.work
	b.beginPhase(now)
	return b
}

func (b *Booking) beginPhase(now time.Duration) {
	b.since = now
	b.requests = float64(b.load.requests)
	b.context = float64(b.load.context)
}

func (b *Booking) release() {
	if b.waiting {
		b.load.waiting--
	}
	b.load.unstreamed -= b.unstreamed
	b.load.add(Work{}.Minus(b.share))
}

// expectFirstToken sets the time from which the rank's next first token is overdue.
func (l *Ledger) expectFirstToken(now time.Duration, k *Load) {
	_, pass := l.seconds(k)
	k.due = now.Seconds() + lateFactor*(max(k.prefillEnd-now.Seconds(), 0)+firstTokenPasses*pass) + lateSeconds
}

// workKnown reports whether its prefill can show the rank's speed.
func (b *Booking) workKnown() bool { return !b.Unscored && !b.uncertain }

// Counted replaces the estimated length of a scored prompt, so that its prefill can show the rank's speed.
func (b *Booking) Counted(tokens int) {
	b.misjudged = prefillWork(0, tokens) - prefillWork(0, b.prompt)
	b.Unscored = false
}

// prefill returns the work before its first token.
func (b *Booking) prefill() float64 { return b.ahead + max(b.work+b.misjudged, 0) }

// later returns the prefill work that reached the rank after the request.
func (b *Booking) later() float64 { return max(b.load.work-b.workMark, 0) }

// FirstToken records the first output of a stream, and learns from its delay.
func (l *Ledger) FirstToken(now time.Duration, b *Booking) {
	if !b.waiting {
		return
	}
	k := b.load
	token, _ := l.seconds(k)
	k.add(Work{Queued: -b.share.Queued})
	b.share.Queued = 0
	b.waiting = false
	k.waiting--
	defer l.expectFirstToken(now, k)
	if b.Buffered {
		return
	}
	waited := b.blocked || l.waitedForSlot(now, b)
	passes := firstTokenPasses * (1 + b.context/contextPerPass)
	switch {
	case waited:
	case b.workKnown():
		l.learn(k, now-b.since, b.prefill(), passes)
	default:
		l.timeAssumedHit(b, now-b.since, b.prefill(), passes)
	}
	k.prefillEnd = now.Seconds() + token*b.later() // engines prefill in order of arrival
	b.decoding = true
	b.beginPhase(now)
}

// Complete ends a request whose whole response has arrived, and learns from its duration.
// outputTokens is the sum over its samples, or 0 if the response did not tell.
func (l *Ledger) Complete(now time.Duration, b Booking, outputTokens int) {
	samples := b.samples
	if outputTokens < samples { // the engine has generated fewer
		samples = b.share.Requests
	}
	if perSample := outputTokens / samples; perSample > 0 {
		l.learnFromDuration(now, &b, perSample)
		length := min(float64(perSample), 16*l.meanOutput())
		for range b.share.Requests {
			l.output.add(length, outputMemory)
		}
	}
	l.Finish(now, b)
}

// learnFromDuration takes a speed sample from the last phase of a request, unless it waited for a
// slot. If its work is unknown, the duration can only show an assumed hit.
func (l *Ledger) learnFromDuration(now time.Duration, b *Booking, outputTokens int) {
	k := b.load
	token, _ := l.seconds(k)
	passes := float64(outputTokens)
	work := max(b.later()-max(k.prefillEnd-now.Seconds(), 0)/token, 0) // the prefills that stalled it
	if b.decoding {
		passes--
	} else {
		work += b.prefill()
	}
	requests := (b.requests + float64(k.requests)) / 2
	context := (b.context + float64(k.context)) / 2
	work += passes * requests
	passes *= 1 + context/contextPerPass
	switch {
	case passes <= 0:
	case b.decoding:
		l.learn(k, now-b.since, work, passes)
	case !b.workKnown():
		l.timeAssumedHit(b, now-b.since, work, passes)
	case !l.endedLate(now, b, work, passes):
		l.learn(k, now-b.since, work, passes)
	}
}

// Finish ends a request that the engine may have computed.
func (l *Ledger) Finish(now time.Duration, b Booking) {
	k := b.load
	if !b.decoding {
		token, _ := l.seconds(k)
		k.prefillEnd = min(k.prefillEnd, now.Seconds()+token*b.later())
	}
	k.lastFinish = now
	b.finishPoolTest()
	b.release()
	l.credits.revokeAt(now+eventDelay, k, b.credited)
}

// Refund ends a request that the engine did not compute. It leaves no load and no credit.
func (l *Ledger) Refund(b Booking) {
	k := b.load
	token, _ := l.seconds(k)
	k.prefillEnd -= token * b.work
	k.arrivals -= b.share.Requests
	k.work -= b.work
	k.recent = max(k.recent-b.recent, 0)
	b.release()
	l.credits.revoke(k, b.credited)
}
