package misses

import (
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/router/api"
)

// A window has the latest steps. A step lasts longer while queries are rare, so that the window has enough of them.
const (
	windowSteps      = 4
	minStep, maxStep = 30 * time.Second, 10 * time.Minute
	minStepQueries   = 25
)

const (
	// settle is how long samples wait, so that those of all nodes are classified in the order of their queries.
	settle = batchEvery + batchEvery/2
	// storeSeconds is how long an engine may take to compute a prompt and announce its blocks.
	storeSeconds = 10
)

// step is a part of the window.
type step struct {
	began time.Time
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
	steps     []*step // oldest first, and never empty
	lastQuery time.Time
	crowded   bool // a node could not have afforded denser samples, since the last call of age

	caches
	firstTokens  uint64 // that were queried in the first reportEvery
	lastEviction reuse

	uncounted totals       // since the last report
	counted   api.Outcomes // in tokens, since the history began
}

func newModel(blockSize uint32, now time.Time) *model {
	return &model{blockSize: blockSize, history: newHistory(now), steps: []*step{{began: now}}}
}

// accept takes a batch that has just ended.
func (m *model) accept(b *batch, now time.Time) {
	// A node also sends a higher level for a moment after the keeper has lowered it, which costs no counted sample.
	if h := m.history; b.Level > h.level || b.Thinned && b.Level > h.keptLevel {
		h.raise(b.Level, now)
	}
	m.crowded = m.crowded || b.Crowded
	m.advance(now)
	m.lastQuery = now
	m.uncounted.add(&b.Totals)
	if now.Sub(m.history.began) < reportEvery {
		m.firstTokens += b.Totals.tokens()
	}
	current := m.current()
	current.totals.add(&b.Totals)
	for _, d := range b.Divergences {
		current.divergesAt.add(float64(d.Matched), float64(d.Blocks))
	}
	for _, s := range b.samples {
		age := time.Duration(b.Millis-min(s.Millis, b.Millis)) * time.Millisecond
		m.waiting = append(m.waiting, timedSample{s, now.Add(-age)})
	}
}

func (m *model) current() *step { return m.steps[len(m.steps)-1] }

// advance begins a step if the current one is complete. Only queries move the window, so an idle model keeps its figures.
func (m *model) advance(now time.Time) {
	if now.Sub(m.lastQuery) > maxStep {
		m.steps = []*step{{began: now}}
		return
	}
	current := m.current()
	if age := now.Sub(current.began); age >= maxStep || age >= minStep && current.Queries >= minStepQueries {
		m.steps = append(slices.Delete(m.steps, 0, max(len(m.steps)+1-windowSteps, 0)), &step{began: now})
	}
}

// classify passes the samples that have settled through a history of at most limit blocks.
func (m *model) classify(limit int, now time.Time) {
	slices.SortStableFunc(m.waiting, func(a, b timedSample) int { return a.at.Compare(b.at) })
	h, t := m.history, &m.current().tally
	blind := m.isBlind(now)
	done := 0
	for ; done < len(m.waiting) && now.Sub(m.waiting[done].at) >= settle; done++ {
		s := &m.waiting[done]
		if s.Level < h.keptLevel {
			continue
		}
		before := h.touch(&s.sample, s.at)
		if s.Level >= h.level && s.Flags&isPartial == 0 {
			m.add(t, s, before, blind)
		}
		h.fit(limit, now)
	}
	m.waiting = slices.Clone(m.waiting[done:])
}

func (m *model) add(t *tally, s *timedSample, before reuse, blind bool) {
	weight := m.history.weight()
	if !before.samePrefix && s.Flags&wasSent != 0 {
		// The index has not seen that turn, but it left the cache with the turns before it.
		before = reuse{samePrefix: true, distance: m.lastEviction.distance, seconds: m.lastEviction.seconds}
	}
	lost := 0.0
	if before.samePrefix {
		lost = m.lostSince(s.at.Add(-time.Duration(before.seconds) * time.Second))
		t.exposed += weight * lost
	}
	if s.Flags&isHeld != 0 {
		t.addHeld(&s.sample, &before, weight, blind)
	} else if evicted := m.addMissed(t, &s.sample, before); evicted && lost > 0 {
		t.acrossLoss += weight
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

func (m *model) addMissed(t *tally, s *sample, before reuse) (evicted bool) {
	weight := m.history.weight()
	t.variance += weight * (weight - 1)
	unstored := before.awaited && (!m.evicting || before.distance <= m.capacity/8)
	evicted = before.samePrefix && !unstored
	if evicted && (!m.evicting || before.distance <= m.capacity/2) {
		t.fitting += weight
	}
	excluded := before.otherCandidates && (!m.evicting || before.distance <= m.capacity)
	evicted = evicted && !excluded
	if evicted {
		m.lastEviction = before
		if before.once && s.Flags&wasSent == 0 { // otherwise the client has counted the reply
			t.evictedAgain += weight
		}
		t.evictedAt.add(before.distance, weight)
		t.evictedAfter.add(before.seconds, weight)
	}

	switch {
	case s.Flags&isFrequent != 0:
		t.frequent += weight
		if evicted {
			t.frequentEvicted += weight
		}
	case evicted:
		t.evicted += weight
	case excluded:
		t.excluded += weight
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

// isRestarted reports whether the workers held much more at first than the first queries explain.
func (m *model) isRestarted(now time.Time) bool {
	return m.atFirst*float64(m.blockSize) > 2*float64(m.firstTokens) && now.Sub(m.history.began) < maxHistory
}

func (m *model) window() *tally {
	var sum tally
	for _, s := range m.steps {
		sum.add(&s.tally)
	}
	return &sum
}
