package policy

import "time"

// phase is what the router has seen of a booked request's progress. A stream moves from awaitingFirstToken to
// decoding, or to unobserved if it turns out to be buffered. Any other request is unobserved throughout.
type phase uint8

const (
	unobserved         phase = iota // only the end of the response will show anything
	awaitingFirstToken              // the stream counts in Load.waiting
	decoding                        // the stream's prefill is over, and its first token was timed
)

// Booking records what one request in flight has added to a rank's Load, and what its response can teach. End a
// booking with exactly one call of Complete, Finish or Refund.
type Booking struct {
	Index      int  // the position of the chosen candidate
	Credited   int  // leading tokens that recent requests have brought to the rank, if the index lacks some of them; otherwise 0
	Unscored   bool // as Prompt.Unscored; the caller may set it for the chosen rank
	Buffered   bool // set before FirstToken if the stream was held back, so that only the whole duration is measured
	uncertain  bool // like Unscored, but found by the policy: the cache hit is unknown, or an adapter must be loaded
	blocked    bool // the request waits for an adapter slot, so its delay says nothing about speed or request slots
	marked     bool // the previous turn's Evidence is Marked
	hidden     bool // the request counts in Load.unobserved
	prompt     int  // the prompt's length in tokens
	proof      int  // see Candidate.proof
	samples    int  // the sequences that the request asks for; share.Requests is the same number, capped at maxSamples
	load       *Load
	share      Work     // the request's part of the load
	recent     float32  // the request's part of Load.recent
	unstreamed int32    // the request's part of Load.unstreamed
	credited   []uint64 // the strides that credits.grant has credited to the rank

	LoadsRemote   bool // the rank is believed to load its remote prefix, if it has one
	RemoteTrusted bool // the rank's registration or its responses support that belief
	SilentTier    bool // see Load.SilentTier
	remoteTest    remoteTest
	Pull          *Pull // nil unless the request names a source; see TakeOffer

	phase       phase
	work, ahead float64 // the request's prefill, and the prefills queued before it; see prefillWork
	misjudged   float64 // the correction of work for a prompt whose length was estimated; see Counted
	arrivals    int     // Load.arrivals just after this booking
	workMark    float64 // Load.work just after this booking
	// since is the start of the period that is being timed: the booking, or the first token of a stream.
	since             time.Duration
	requests, context float64 // the rank's load at that time
}

// Assign is the last step of Book. It adds the request to the load of candidate i, and credits that candidate with
// the request's prefixes.
func (l *LoadBalancer) Assign(now time.Duration, p *Prompt, candidates []Candidate, i int) Booking {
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
		Unscored: p.Unscored,
		work:     prefillWork(int(c.indexed+max(c.Awaited, c.remote)), p.Tokens),
		ahead:    max(k.prefillEnd-now.Seconds(), 0) / token,
		credited: l.credits.grant(k, p.beyond(int(c.indexed))),
	}
	if c.Awaited > 0 {
		b.Credited = int(c.indexed + c.Awaited)
	}
	b.share.Further = b.share.Requests - 1
	b.share.Claim = p.Claim
	b.proof = c.proof(p)
	b.noteRemote(p, c)
	b.SilentTier = k.SilentTier()
	b.uncertain = c.hitUnknown() || c.Adapter != AdapterReady
	if p.Streamed {
		b.share.Queued = b.share.Tokens
	} else {
		b.unstreamed = int32(b.share.Tokens)
		b.hidden = true
		k.unobserved++
	}
	k.unstreamed += b.unstreamed
	l.batch += (float64(k.requests) - l.batch) / fleetMemory
	l.samples.add(float64(b.share.Requests), fleetMemory)
	k.add(b.share.Plus(Work{Sent: b.share.Tokens}))
	l.enqueue(now, k, b.work)
	if p.Urgent {
		k.urgentEnd = k.prefillEnd
	}
	if p.Streamed {
		if k.waiting == 0 {
			l.expectFirstToken(now, k)
		}
		b.become(awaitingFirstToken)
	}
	k.arrivals += b.share.Requests
	perRequest := requestShare * l.charged.add(float64(b.share.Tokens), outputMemory) * idleRecentWeight / l.recentWeight()
	b.recent = float32(b.share.Tokens+1) + float32(perRequest)*float32(b.share.Requests) // a fully cached request still breaks ties
	k.recent += b.recent
	b.arrivals = k.arrivals
	b.workMark = k.work
	b.startTiming(now)
	return b
}

// become changes the booking's phase, and keeps the rank's count of streams without a first token.
func (b *Booking) become(next phase) {
	if b.phase == awaitingFirstToken {
		b.load.waiting--
	}
	b.phase = next
	if next == awaitingFirstToken {
		b.load.waiting++
	}
}

// startTiming notes the time and the rank's load, for the next speed sample.
func (b *Booking) startTiming(now time.Duration) {
	b.since = now
	b.requests = float64(b.load.requests)
	b.context = float64(b.load.context)
}

func (b *Booking) release() {
	b.become(unobserved)
	b.load.unstreamed -= b.unstreamed
	if b.hidden {
		b.load.unobserved--
	}
	b.load.add(Work{}.Minus(b.share))
}

// expectFirstToken sets the time after which the rank's next first token counts as overdue. See Load.backlog.
func (l *LoadBalancer) expectFirstToken(now time.Duration, k *Load) {
	_, pass := l.seconds(k)
	k.due = now.Seconds() + lateFactor*(max(k.prefillEnd-now.Seconds(), 0)+firstTokenPasses*pass) + lateSeconds
}

// workKnown reports whether the size of the request's prefill is known. Only then can the prefill's duration show
// the rank's speed.
func (b *Booking) workKnown() bool { return !b.Unscored && !b.uncertain }

// Counted replaces the estimated length of a scored prompt by the real one, so that the prefill's duration can
// show the rank's speed.
func (b *Booking) Counted(tokens int) {
	b.misjudged = prefillWork(0, tokens) - prefillWork(0, b.prompt)
	b.Unscored = false
}

// prefill returns the prefill work that the rank must finish before the request's first token: the backlog at the
// booking, and the request's own prompt.
func (b *Booking) prefill() float64 { return b.ahead + max(b.work+b.misjudged, 0) }

// later returns the prefill work that has reached the rank since this request was booked.
func (b *Booking) later() float64 { return max(b.load.work-b.workMark, 0) }

// FirstToken records the first output of a stream. The request's prefill is now over, and the delay since the
// booking is a sample of the rank's prefill speed, unless the request waited for a slot.
func (l *LoadBalancer) FirstToken(now time.Duration, b *Booking) {
	if b.phase != awaitingFirstToken {
		return
	}
	k := b.load
	token, _ := l.seconds(k)
	k.add(Work{Queued: -b.share.Queued})
	b.share.Queued = 0
	k.streamMark = max(k.streamMark, b.workMark)
	defer l.expectFirstToken(now, k)
	if b.Buffered {
		b.become(unobserved)
		return
	}
	b.become(decoding)
	waited := b.blocked || l.waitedForSlot(now, b)
	passes := firstTokenPasses * (1 + b.context/contextPerPass)
	if !waited {
		if !k.streams {
			k.quickest = 0
			k.streams = true
		}
		l.timeFirstToken(b, (now - b.since).Seconds())
		l.testBacklog(b, now-b.since, b.prefill(), passes)
	}
	switch {
	case waited:
	case b.workKnown():
		l.learn(k, now-b.since, b.prefill(), passes)
	default:
		l.timeAssumedHit(b, now-b.since, b.prefill(), passes)
		l.timePull(b, now-b.since, b.prefill(), passes)
	}
	k.prefillEnd = now.Seconds() + token*b.later() // engines prefill in order of arrival
	b.startTiming(now)
}

// Complete ends a request whose whole response has arrived, and learns from its duration.
// outputTokens is the sum over its samples, or 0 if the response did not tell.
func (l *LoadBalancer) Complete(now time.Duration, b Booking, outputTokens int) {
	samples := b.samples
	if outputTokens < samples { // the engine has generated fewer samples than were asked for
		samples = b.share.Requests
	}
	if perSample := outputTokens / samples; perSample > 0 {
		l.learnFromDuration(now, &b, perSample)
		length := min(float64(perSample), 16*l.meanOutput())
		for range b.share.Requests {
			l.output.add(length, outputMemory)
		}
	}
	l.learnPull(b.Pull)
	l.Finish(now, b)
}

// learnFromDuration takes a speed sample from the end of a request. The sample covers the time since the first
// token for a stream, and since the booking otherwise. A request that waited for a slot gives no sample. If the
// size of the prefill is unknown, the duration can only confirm or refute an assumed hit.
func (l *LoadBalancer) learnFromDuration(now time.Duration, b *Booking, outputTokens int) {
	k := b.load
	token, _ := l.seconds(k)
	passes := float64(outputTokens)
	work := max(b.later()-max(k.prefillEnd-now.Seconds(), 0)/token, 0) // the later prefills that stalled this request
	if b.phase == decoding {
		passes--
	} else {
		work += b.prefill()
	}
	requests := (b.requests + float64(k.requests)) / 2
	context := (b.context + float64(k.context)) / 2
	work += passes * requests
	passes *= 1 + context/contextPerPass
	limited := k.capacity.confidence > 0 // the capacity then tells better than the duration whether the request waited
	switch {
	case passes <= 0:
	case b.phase == decoding:
		l.learn(k, now-b.since, work, passes)
	case limited && float32(b.requests) > k.capacity.full():
	case !b.workKnown():
		l.timeAssumedHit(b, now-b.since, work, passes)
		l.timePull(b, now-b.since, work, passes)
	case limited || !l.endedLate(now, b, work, passes):
		l.timeWholeResponse(now, b, work, passes)
		l.testBacklog(b, now-b.since, work, passes)
		l.learn(k, now-b.since, work, passes)
		l.fitSpeeds(k, (now - b.since).Seconds(), work, passes)
	}
}

// Finish ends a request that the engine may have computed, and learns nothing from its duration. The request's
// credits last for another eventDelay, until the index can report the blocks.
func (l *LoadBalancer) Finish(now time.Duration, b Booking) {
	k := b.load
	if b.phase != decoding {
		token, _ := l.seconds(k)
		k.prefillEnd = min(k.prefillEnd, now.Seconds()+token*b.later())
	}
	k.finished(now, b.share.Requests)
	b.finishRemoteTest()
	b.release()
	l.credits.revokeAt(now+eventDelay, k, b.credited)
}

// Refund ends a request that the engine did not compute, such as a refused one. The request leaves no load and no
// credit behind.
func (l *LoadBalancer) Refund(b Booking) {
	k := b.load
	token, _ := l.seconds(k)
	k.prefillEnd -= token * b.work
	k.arrivals -= b.share.Requests
	k.work -= b.work
	k.prefills = max(k.prefills-token*b.work, 0)
	k.recent = max(k.recent-b.recent, 0)
	b.release()
	l.credits.revoke(k, b.credited)
}
