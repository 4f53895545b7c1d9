package misses

import (
	"math"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/server/internal/reports"
)

// A window has the latest steps. A step lasts longer while queries are rare, so that the window has enough of them.
const (
	windowSteps    = 4
	minStep        = 30 * time.Second
	minStepQueries = 25
	// maxPause without a request ends the window.
	maxPause = 10 * time.Minute
)

const (
	// settle is how long samples wait, so that those of all nodes are classified in the order of their queries.
	settle = batchEvery + batchEvery/2
	// storeSeconds is how long an engine may take to compute a prompt and announce its blocks.
	storeSeconds = 10
)

// step is a part of the window.
type step struct {
	began    time.Time
	requests uint64 // its queries, and the routers' reports with unscored requests
	tally
}

type timedSample struct {
	sample
	at time.Time
}

// model is what a keeper knows of one model. It belongs to the goroutine of Meter.Run.
type model struct {
	blockSize uint32
	history   *history
	waiting   []timedSample
	steps     []*step   // oldest first, and never empty
	lastQuery time.Time // or unscored request
	lastNews  time.Time // of any kind
	takenOver bool      // the model had been measured before this history began
	crowded   bool      // a node could not have afforded denser samples, since the last call of age

	caches
	firstTokens  uint64 // that were queried in the first reportEvery
	lastEviction reuse
	stored       storedShare
	usual        usual

	uncounted totals       // since the last report
	counted   api.Outcomes // in tokens, since the history began
}

func newModel(blockSize uint32, now time.Time) *model {
	return &model{blockSize: blockSize, history: newHistory(now), steps: []*step{{began: now}}, lastQuery: now}
}

// accept takes a batch that has just ended.
func (m *model) accept(b *batch, now time.Time) {
	// A node also sends a higher level for a moment after the keeper has lowered it, which costs no counted sample.
	if h := m.history; b.Level > h.level || b.Thinned && b.Level > h.keptLevel {
		h.raise(b.Level, now)
	}
	m.crowded = m.crowded || b.Crowded
	m.advance(b.Totals.Queries, now)
	m.uncounted.add(&b.Totals)
	if now.Sub(m.history.began) < reportEvery {
		m.firstTokens += b.Totals.tokens()
	}
	current := m.current()
	current.totals.add(&b.Totals)
	current.share.addBatch(float64(b.Totals.tokens()-b.Totals.Unknown), float64(b.Totals.Missed+b.Totals.New))
	for _, d := range b.Divergences {
		current.divergesAt.add(float64(d.Matched), float64(d.Blocks))
	}
	wait := func(s sample) {
		age := time.Duration(b.Millis-min(s.Millis, b.Millis)) * time.Millisecond
		m.waiting = append(m.waiting, timedSample{s, now.Add(-age)})
	}
	for _, s := range b.samples {
		wait(s)
	}
	for _, f := range b.Found {
		wait(sample{Chain: f.Chain, Millis: f.Millis, Flags: isFound})
	}
}

// acceptRouted takes what routers have just reported. No query has shown the unscored tokens, so they are unknown.
func (m *model) acceptRouted(routed reports.ModelTokens, now time.Time) {
	m.advance(min(routed.Unscored, 1), now)
	m.uncounted.Unknown += routed.Unscored
	current := m.current()
	current.Unknown += routed.Unscored
	current.routed.Add(routed)
	current.share.addBatch(0, float64(routed.OtherWorker))
}

func (m *model) current() *step { return m.steps[len(m.steps)-1] }

// advance counts requests, and first begins a step if the current one is complete. Only requests move the window, so an
// idle model keeps its figures.
func (m *model) advance(requests uint64, now time.Time) {
	m.lastNews = now
	if requests == 0 {
		return
	}
	switch current := m.current(); {
	case now.Sub(m.lastQuery) > maxPause:
		m.beginStep(0, now)
	case now.Sub(current.began) >= minStep && current.requests >= minStepQueries:
		m.beginStep(windowSteps-1, now)
	}
	m.current().requests += requests
	m.lastQuery = now
}

// beginStep keeps some of the latest steps. The others become part of what is usual.
func (m *model) beginStep(keep int, now time.Time) {
	m.steps = append(m.steps, &step{began: now})
	for len(m.steps) > keep+1 {
		oldest := m.steps[0]
		r := m.describe(&oldest.tally, now)
		m.usual.learn(&oldest.tally, &r, m.steps[1].began.Sub(oldest.began))
		m.steps = slices.Delete(m.steps, 0, 1)
	}
	m.stored.fade()
}

// classify passes the samples that have settled through a history of at most limit blocks.
func (m *model) classify(limit int, now time.Time) {
	slices.SortStableFunc(m.waiting, func(a, b timedSample) int { return a.at.Compare(b.at) })
	h, t := m.history, &m.current().tally
	blind := m.isBlind(now)
	done := 0
	for ; done < len(m.waiting) && now.Sub(m.waiting[done].at) >= settle; done++ {
		s := &m.waiting[done]
		if s.Flags&isFound != 0 {
			h.confirm(s.Chain)
			continue
		}
		if s.Level < h.keptLevel {
			continue
		}
		before := h.touch(&s.sample, s.at)
		if s.Level >= h.level && s.Flags&isPartial == 0 {
			m.add(t, s, before, blind)
		}
		h.fit(limit, now)
	}
	m.waiting = slices.Delete(m.waiting, 0, done)
	// Spare capacity saves allocations only for a busy model. That of many others, or of a past burst, would add up.
	if len(m.waiting) < max(samplesPerNode/4, cap(m.waiting)/4) {
		m.waiting = slices.Clone(m.waiting)
	}
}

func (m *model) add(t *tally, s *timedSample, before reuse, blind bool) {
	weight := m.history.weight()
	if !before.samePrefix && s.Flags&wasSent != 0 {
		// The index has not seen that turn, but it left the cache with the turns before it.
		before = reuse{samePrefix: true, evidence: claimed, distance: m.lastEviction.distance, seconds: m.lastEviction.seconds}
	}
	lost := 0.0
	if before.samePrefix {
		lost = m.lostSince(s.at.Add(-time.Duration(before.seconds) * time.Second))
		t.exposed += weight * lost
	}
	if s.Flags&isHeld != 0 {
		t.addHeld(&s.sample, &before, weight, blind)
	} else if evicted := m.addMissed(t, s, before); lost > 0 {
		t.acrossLoss += evicted
	}
}

func (t *tally) addHeld(s *sample, before *reuse, weight float64, blind bool) {
	if before.samePrefix {
		t.heldAt.add(before.distance, weight)
	}
	switch {
	case blind: // a block from before the history would pass for a reply
	case !before.samePrefix:
		t.heldReplies += weight
	case before.once:
		t.heldAgain += weight
	}
	if s.Flags&hasFewHolders != 0 {
		t.contested += weight
	}
	// A block gains a holder when a request goes to a rank that lacks it.
	if before.holders > 0 && s.Holders > 0 {
		t.followed += weight
		t.gained += weight * float64(s.Holders-min(before.holders, s.Holders))
	}
}

// addMissed returns the part of the sample's weight that was evicted.
func (m *model) addMissed(t *tally, s *timedSample, before reuse) (evicted float64) {
	weight := m.history.weight()
	t.variance += weight * (weight - 1)
	unstored := before.awaited && (!m.evicting || before.distance <= m.capacity/8)
	repeated := before.samePrefix && !unstored
	excluded := before.otherCandidates && (!m.evicting || before.distance <= m.capacity)
	unheld := 0.0
	if repeated && !excluded {
		share, margin := m.stored.shareOf(before.evidence, s.at)
		if m.hybrid && !m.evicting && len(m.losses) == 0 { // the block is still there, and only lacks a checkpoint
			share = 0
		}
		evicted = weight * share
		unheld = weight - evicted
		t.misjudged += weight * margin
	}
	if repeated && (!m.evicting || before.distance <= m.capacity/2) {
		t.fitting += weight
	} else {
		t.fitting += unheld
	}
	if evicted > 0 {
		m.lastEviction = before
		if before.once && s.Flags&wasSent == 0 { // otherwise the client has counted the reply
			t.evictedAgain += evicted
		}
		t.evictedAt.add(before.distance, evicted)
		t.evictedAfter.add(before.seconds, evicted)
	}

	switch {
	case s.Flags&isFrequent != 0:
		t.frequent += weight
		t.frequentEvicted += evicted
		t.frequentUnheld += unheld
	case excluded:
		t.excluded += weight
	case repeated:
		t.evicted += evicted
		t.unheld += unheld
	case before.samePrefix:
		t.unstored += weight
	case before.sameContent:
		t.changed += weight
		t.divergesAt.add(float64(s.Matched), weight)
	default:
		t.unseen += weight
	}
	return evicted
}

// storedShare counts the repeated, missed blocks whose earlier prompt was followed. They stand for the unfollowed ones.
type storedShare struct {
	blocks, found, prompts float64
	promptAt               time.Time // of the latest one
	latest                 float64   // the last result of shareOf
}

// shareOf returns the chance that a worker has held a block which misses again, and two standard deviations of that.
func (s *storedShare) shareOf(e evidence, at time.Time) (share, margin float64) {
	switch e {
	case proved:
		share = 1
	case claimed: // it shares the fate of the blocks before it
		share = s.latest
	case unfollowed:
		share = ratio(s.found, s.blocks)
		margin = 2 * math.Sqrt(share*(1-share)/max(s.prompts, 1))
	case foundByRead:
		share = 1
		fallthrough
	case sought:
		s.blocks++
		s.found += share
		if !at.Equal(s.promptAt) {
			s.promptAt = at
			s.prompts++
		}
	}
	s.latest = share
	return share, margin
}

// fade lets the next step's blocks outweigh the earlier ones. The share remains until there are any.
func (s *storedShare) fade() {
	s.blocks /= 2
	s.found /= 2
	s.prompts /= 2
}

// age expires the history, and lets it take denser samples if it and the nodes can afford them.
func (m *model) age(limit int, now time.Time) {
	m.history.age(now, !m.crowded && len(m.history.byChain) < limit/4)
	m.crowded = false
}

// needsFill reports whether queries may have changed the caches since they were measured. A young model's grow fast.
func (m *model) needsFill(now time.Time) bool {
	period := min(now.Sub(m.history.began)/4, upkeepEvery)
	return m.measuredAt.Before(m.lastQuery.Add(storeSeconds*time.Second)) && now.Sub(m.measuredAt) >= period
}

// isBlind reports whether the history is too short to have seen any block that the caches have evicted.
func (m *model) isBlind(now time.Time) bool {
	return m.isRestarted(now) && m.history.blocks() < m.capacity
}

// isRestarted reports whether the caches are older than the history. After a restart of all nodes, the only sign is that
// the workers held much more at first than the first queries explain.
func (m *model) isRestarted(now time.Time) bool {
	warm := m.atFirst*float64(m.blockSize) > 2*float64(m.firstTokens)
	return (m.takenOver || warm) && now.Sub(m.history.began) < maxHistory
}

func (m *model) window() *tally {
	var sum tally
	for _, s := range m.steps {
		sum.add(&s.tally)
	}
	return &sum
}
