package main

import (
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/chaos/bench/driver"
	"github.com/kvcluster/kvcluster/chaos/bench/pacedfleet"
	"github.com/kvcluster/kvcluster/router/api"
)

// maxExamples limits the wrong scores that a trial prints.
const maxExamples = 12

// verdict is the result for one score.
type verdict struct {
	scored            int // held blocks after the system prompt
	low, high, marked bool
	text              string
}

// compare compares a response with what the worker holds.
func compare(c pacedfleet.Conversation, r *api.Scores, pageSize int) verdict {
	s, system := r.Instances[string(pacedfleet.ID(c.Worker))], pacedfleet.SystemTokens/pageSize
	device, all := int(s.GPU)/pageSize-system, int(s.CPU)/pageSize-system
	return verdict{
		scored: min(max(all, 0), c.Held), low: device < c.Device || all < c.Held, high: device > c.Device || all > c.Held, marked: !r.Complete(),
		text: fmt.Sprintf("worker %s scores %d of %d blocks, and %d of %d on the device; stale %v, missing %q",
			pacedfleet.ID(c.Worker), system+all, system+c.Held, system+device, system+c.Device, r.Stale, r.Missing),
	}
}

// tally sums the verdicts on conversations that a worker holds.
type tally struct{ asked, low, lowMarked, held, scored int }

func (s *tally) add(c pacedfleet.Conversation, v verdict) {
	if c.Held == 0 {
		return
	}
	s.asked, s.held, s.scored = s.asked+1, s.held+c.Held, s.scored+v.scored
	if v.low {
		s.low++
		if v.marked {
			s.lowMarked++
		}
	}
}

// Both are 0 if nothing was asked, which fails the checks.
func (s tally) scoredPercent() float64 { return 100 * float64(s.scored) / float64(max(1, s.held)) }
func (s tally) exactPercent() float64  { return 100 * float64(s.asked-s.low) / float64(max(1, s.asked)) }

// scores has the tallies of all conversations, and of the new ones.
type scores struct{ all, fresh tally }

// query asks the next node for one worker's score.
func (t *trial) query(worker int, tokens []uint32) *api.Scores {
	t.queries++
	return bench.Must(t.cluster.Pick(t.queries).HTTP.Query(t, t.fleet.QueryFor(worker, tokens)))
}

// ask checks the score of a conversation. The fleet pauses meanwhile. A high score may be due to an eviction
// in transit, so it ends the run once it is unmarked after driver.StaleBound. With awaitMark, ask also waits while a low
// score is marked, which tells lag from loss.
func (t *trial) ask(c pacedfleet.Conversation, awaitMark bool) verdict {
	t.checked++
	t.tokens = t.fleet.AppendTokens(t.tokens[:0], c)
	for began := time.Now(); ; time.Sleep(50 * time.Millisecond) {
		waited := time.Since(began)
		v := compare(c, t.query(c.Worker, t.tokens), t.PageSize)
		if lagging := awaitMark && v.low && v.marked; !v.high && !lagging {
			t.longestLag = max(t.longestLag, waited)
			if v.marked {
				t.marked++
			}
			return v
		}
		bench.Require(v.marked || waited <= driver.StaleBound, bench.ErrWrongAnswers, "a score is too high: %s", v.text)
		bench.Require(waited <= t.Timeout, bench.ErrCluster, "a score is still wrong and marked after %v: %s", t.Timeout, v.text)
		t.beat()
	}
}

// audit asks for every conversation, once the nodes have read all events.
func (t *trial) audit(newSince time.Time) (s scores) {
	t.drain()
	t.Sleep(time.Second) // other lanes may trail the marker's
	for i := range t.fleet.Workers {
		for _, c := range t.fleet.Conversations(i) {
			t.check(&s, c, newSince, false)
		}
	}
	t.logf("audit: %.1f %% of the blocks score; %d of %d conversations are low", s.all.scoredPercent(), s.all.low, s.all.asked)
	return s
}

// check adds the verdict on a conversation. It prints a low score of a new one, or with mustScore of any.
func (t *trial) check(s *scores, c pacedfleet.Conversation, newSince time.Time, mustScore bool) {
	isNew := c.Begun.After(newSince)
	v := t.ask(c, isNew)
	s.all.add(c, v)
	if isNew {
		s.fresh.add(c, v)
	}
	if v.low && (isNew || mustScore) && t.examples < maxExamples {
		t.examples++
		t.logf("low, %.0f s after its last turn: %.400s", time.Since(c.Grown).Seconds(), v.text)
	}
}

// findExact checks every conversation.
func (t *trial) findExact() {
	s := t.audit(time.Time{})
	t.find("exact", s.all.exactPercent() == 100, "%d of %d conversations", s.all.asked-s.all.low, s.all.asked)
}

// findExactWithin checks that an audit which begins within a limit finds every conversation exact.
func (t *trial) findExactWithin(event string, at time.Time, limit time.Duration) {
	for {
		t.drain()
		took := time.Since(at) + time.Second // for which audit waits
		if s := t.audit(at); s.all.low == 0 || took > limit {
			t.find(event, s.all.low == 0 && took <= limit, "%d of %d conversations are low after %.0f s", s.all.low, s.all.asked, took.Seconds())
			return
		}
	}
}

// traffic is the load of play.
type traffic struct {
	blocks, queries float64       // per second; a slow node gets fewer queries
	newFor          time.Duration // the age up to which a conversation that began during play is new
	// oldPrompts asks only for the first oldPromptBlocks of what was stored before play.
	oldPrompts bool
}

const oldPromptBlocks = 8192

func (l traffic) newSince(began time.Time) time.Time {
	return began.Add(max(0, time.Since(began)-l.newFor))
}

// play publishes turns and asks for random conversations, until done reports true.
func (t *trial) play(l traffic, done func() bool) (s scores) {
	f, began, random := t.fleet, time.Now(), rand.New(rand.NewPCG(t.Seed, uint64(t.queries)))
	batchRate := l.blocks / float64(f.PromptBlocks+batchesPerTurn) * batchesPerTurn
	tick := time.NewTicker(time.Duration(float64(time.Second) / l.queries))
	defer tick.Stop()
	for batches, printed := 0, began; !done(); <-tick.C {
		bench.Check(t.Err())
		all := f.Conversations(random.IntN(f.Workers))
		c, storedBefore := all[random.IntN(len(all))], time.Now().Add(-driver.StaleBound)
		if l.oldPrompts {
			c.Stored, c.Held, c.Device = min(c.Stored, oldPromptBlocks), min(c.Held, oldPromptBlocks), min(c.Device, oldPromptBlocks)
			storedBefore = began
		}
		// ask would pause the queries for an eviction in transit, and miss the low scores of a handover.
		if evicting := l.oldPrompts && c.Held < c.Stored; c.Grown.Before(storedBefore) && !evicting {
			t.check(&s, c, l.newSince(began), l.oldPrompts)
		}
		for due := int(time.Since(began).Seconds() * batchRate); batches < due; batches++ {
			f.Step()
		}
		if time.Since(printed) > progressSeconds*time.Second {
			printed = time.Now()
			t.logf("so far %.1f %% of the blocks score; %d of %d prompts are low, and %d of %d new ones", s.all.scoredPercent(), s.all.low, s.all.asked, s.fresh.low, s.fresh.asked)
		}
	}
	return s
}

// after returns a function that reports whether d has passed.
func after(d time.Duration) func() bool {
	began := time.Now()
	return func() bool { return time.Since(began) >= d }
}
