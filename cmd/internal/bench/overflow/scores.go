package overflow

import (
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/kvcluster/kvcluster/cmd/internal/bench/pacedfleet"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
	"github.com/kvcluster/kvcluster/transport"
)

const (
	// staleBound is the age after which an event must show in unmarked scores (docs/guarantees.md).
	staleBound = 3250 * time.Millisecond
	// maxExamples limits the wrong scores that a trial prints.
	maxExamples = 12
)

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

func (s *scores) add(c pacedfleet.Conversation, v verdict, newSince time.Time) {
	s.all.add(c, v)
	if c.Begun.After(newSince) {
		s.fresh.add(c, v)
	}
}

// query asks the next node for one worker's score.
func (t *trial) query(worker int, tokens []uint32) (*api.Scores, error) {
	q := client.Query{Model: pacedfleet.Model, Tokens: tokens, Candidates: []api.ID{pacedfleet.ID(worker)}}
	if t.PageSize > 2 { // hashes are shorter
		q.Tokens, q.Hashes = nil, t.fleet.Hashes(tokens)
	}
	t.queries++
	nodes := t.serving()
	return nodes[t.queries%len(nodes)].HTTP.Query(t.ctx, q)
}

// ask checks the score of a conversation. The fleet pauses meanwhile. A high score may be due to an eviction
// in transit, so it ends the run once it is unmarked after staleBound. With awaitMark, ask also waits while a low
// score is marked, which tells lag from loss.
func (t *trial) ask(c pacedfleet.Conversation, awaitMark bool) (verdict, error) {
	t.checked++
	t.tokens = t.fleet.AppendTokens(t.tokens[:0], c)
	for began := time.Now(); ; time.Sleep(50 * time.Millisecond) {
		waited := time.Since(began)
		r, err := t.query(c.Worker, t.tokens)
		if err != nil {
			return verdict{}, err
		}
		v := compare(c, r, t.PageSize)
		switch lagging := awaitMark && v.low && v.marked; {
		case !v.high && !lagging:
			t.longestLag = max(t.longestLag, waited)
			if v.marked {
				t.marked++
			}
			return v, nil
		case !v.marked && waited > staleBound:
			return v, fmt.Errorf("a score is too high: %s", v.text)
		case waited > t.Timeout:
			return v, fmt.Errorf("a score is still wrong and marked after %v: %s", t.Timeout, v.text)
		}
		t.beat()
	}
}

// audit asks for every conversation, once the nodes have read all events.
func (t *trial) audit(newSince time.Time) (s scores, err error) {
	if err := t.drain(); err != nil {
		return s, err
	}
	if err := transport.Sleep(t.ctx, time.Second); err != nil { // other lanes may trail the marker's
		return s, err
	}
	for i := range t.fleet.Workers {
		for _, c := range t.fleet.Conversations(i) {
			v, err := t.ask(c, c.Begun.After(newSince))
			if err != nil {
				return s, err
			}
			if v.low && c.Begun.After(newSince) {
				t.example(c, v)
			}
			s.add(c, v, newSince)
		}
	}
	t.logf("audit: %.1f %% of the blocks score; %d of %d conversations are low", s.all.scoredPercent(), s.all.low, s.all.asked)
	return s, nil
}

// example prints an unexpected low score.
func (t *trial) example(c pacedfleet.Conversation, v verdict) {
	t.examples++
	if t.examples <= maxExamples {
		t.logf("low, %.0f s after its last turn: %.400s", time.Since(c.Grown).Seconds(), v.text)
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
func (t *trial) play(l traffic, done func() bool) (s scores, err error) {
	f, began, random := t.fleet, time.Now(), rand.New(rand.NewPCG(t.Seed, uint64(t.queries)))
	batchRate := l.blocks / float64(f.PromptBlocks+batchesPerTurn) * batchesPerTurn
	tick := time.NewTicker(time.Duration(float64(time.Second) / l.queries))
	defer tick.Stop()
	for batches, printed := 0, began; !done() && t.ctx.Err() == nil; <-tick.C {
		all := f.Conversations(random.IntN(f.Workers))
		c, storedBefore := all[random.IntN(len(all))], time.Now().Add(-staleBound)
		if l.oldPrompts {
			c.Stored, c.Held, c.Device = min(c.Stored, oldPromptBlocks), min(c.Held, oldPromptBlocks), min(c.Device, oldPromptBlocks)
			storedBefore = began
		}
		// ask would pause the queries for an eviction in transit, and miss the low scores of a handover.
		if evicting := l.oldPrompts && c.Held < c.Stored; c.Grown.Before(storedBefore) && !evicting {
			isNew := c.Begun.After(l.newSince(began))
			v, err := t.ask(c, isNew)
			if err != nil {
				return s, err
			}
			if v.low && (isNew || l.oldPrompts) {
				t.example(c, v)
			}
			s.add(c, v, l.newSince(began))
		}
		for due := int(time.Since(began).Seconds() * batchRate); batches < due; batches++ {
			f.Step()
		}
		if time.Since(printed) > progressSeconds*time.Second {
			printed = time.Now()
			t.logf("so far %.1f %% of the blocks score; %d of %d prompts are low, and %d of %d new ones", s.all.scoredPercent(), s.all.low, s.all.asked, s.fresh.low, s.fresh.asked)
		}
	}
	return s, t.ctx.Err()
}

// after returns a function that reports whether d has passed.
func after(d time.Duration) func() bool {
	began := time.Now()
	return func() bool { return time.Since(began) >= d }
}
