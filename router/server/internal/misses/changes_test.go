package misses

import (
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvcluster/kvcluster/chaos/testtier"
	"github.com/kvcluster/kvcluster/router/api"
)

// habit is a way in which clients rewrite their prompts.
type habit struct {
	change, remedy string
	adopt          func(a *agents)
}

var habits = map[string]habit{
	"compaction": {api.ChangeCompaction, "compact less often", func(a *agents) {
		longest, summary := a.between(8, 11), a.between(80, 500*a.scale)
		dropped := a.between(3, 4)
		a.system[1] = a.write(a.between(200, 800))
		a.rewrite = func(d *dialog) {
			if len(d.turns) > longest {
				d.turns = slices.Replace(d.turns, 0, dropped+1, []*passage{a.writeAbout(summary)})
			}
		}
	}},
	"a window of turns": {api.ChangeSlidingWindow, "drop many turns at once", func(a *agents) {
		longest, pinned := a.between(4, 10), a.rng.IntN(2)
		a.rewrite = func(d *dialog) {
			if len(d.turns) > longest {
				d.turns = slices.Delete(d.turns, pinned, pinned+1)
			}
		}
	}},
	"a window of turns that repeat an instruction": {api.ChangeSlidingWindow, "drop many turns at once", func(a *agents) {
		instruction := a.write(400)
		a.system = append(a.system, instruction)
		a.rewrite = func(d *dialog) {
			last := len(d.turns) - 1
			again := &passage{tokens: instruction.tokens, text: instruction.text} // new, as it misses without a window too
			d.turns[last] = slices.Insert(d.turns[last], 0, again)
			if len(d.turns) > 8 {
				d.turns = d.turns[1:]
			}
		}
	}},
	"a window of tokens": {api.ChangeSlidingWindow, "drop many turns at once", func(a *agents) {
		longest := a.between(5, 9) * (a.question + a.reply)
		a.rewrite = func(d *dialog) {
			for len(tokensOf(slices.Concat(d.turns...)...)) > longest {
				d.turns = d.turns[1:]
			}
		}
	}},
	"shuffled tools": {api.ChangeReordered, "one fixed order", func(a *agents) {
		a.turns = a.between(1, 12)
		for range a.between(6, 25) {
			a.system = append(a.system, a.writeAbout(140))
		}
		a.rewrite = func(d *dialog) {
			tools := d.system[2:]
			a.rng.Shuffle(len(tools), func(i, j int) { tools[i], tools[j] = tools[j], tools[i] })
		}
	}},
	"a profile": {api.ChangeVaryingText, "such as a name", func(a *agents) {
		a.turns = a.between(1, 12)
		a.system = slices.Insert(a.system, 1, a.write(1))
		a.rewrite = func(d *dialog) { d.system[1] = a.writeAbout(100) }
	}},
	"a name before a repeated text": {api.ChangeVaryingText, "such as a name", func(a *agents) {
		a.turns = 1
		a.system = append(a.system[:1], slices.Repeat([]*passage{a.write(300)}, 8)...)
		a.system = slices.Insert(a.system, 1, a.write(1))
		a.rewrite = func(d *dialog) { d.system[1] = a.write(a.between(1, 20)) }
	}},
	"a name, and retrieval in other prompts": {api.ChangeVaryingText, "such as a name", func(a *agents) {
		a.turns, a.question, a.rewritten = 1, 30, 1
		documents := make([]*passage, 30)
		for i := range documents {
			documents[i] = a.writeAbout(400)
		}
		retrieve := func() *passage { // as a new passage, because no client could move it
			d := documents[a.rng.IntN(len(documents))]
			return &passage{tokens: d.tokens, text: d.text}
		}
		instructions := a.write(a.between(600, 1200))
		a.rewrite = func(d *dialog) {
			if a.rng.IntN(4) == 0 {
				d.system = []*passage{d.system[0], a.write(a.between(1, 20)), instructions}
			} else {
				d.system = []*passage{d.system[0], retrieve(), retrieve()}
			}
		}
	}},
	"a name": {api.ChangeVaryingText, "such as a name", func(a *agents) {
		a.turns = a.between(1, 12)
		longest := a.between(3, 20)
		a.system = slices.Insert(a.system, 1, a.write(1))
		a.rewrite = func(d *dialog) { d.system[1] = a.write(a.between(1, longest)) }
	}},
}

var sketchingFronts = map[string]func() front{"tokens": byTokens, "routers": byRouters}

// measure plays the agents, and returns the figures with the true changed share of their window.
func measure(t *testing.T, nodes, capacity int, a *agents, complete front) (m api.ModelMisses, truth float64) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, nodes)
		s.add("m", newFleet(2, capacity))
		var requests []requestTruth
		for range 300 {
			requests = append(requests, s.converse("m", a, complete))
			time.Sleep(300 * time.Millisecond)
		}
		awaitReport()
		m = s.find("m")
		truth = changedShare(requests[len(requests)-int(m.Queries):])
	})
	return m, truth
}

// eachMix runs a test with generated traffic on one node and on three.
func eachMix(t *testing.T, name string, test func(t *testing.T, nodes int, a *agents)) {
	testtier.System.Require(t)
	for seed := range uint64(testtier.Long.Size(2, 12)) {
		t.Run(fmt.Sprint(name, "/", seed), func(t *testing.T) { test(t, 1+2*int(seed%2), newAgents(seed)) })
	}
}

func TestRewrittenHistoryIsNamed(t *testing.T) {
	for name, h := range habits {
		for frontName, newFront := range sketchingFronts {
			eachMix(t, name+"/"+frontName, func(t *testing.T, nodes int, a *agents) {
				h.adopt(a)
				m, truth := measure(t, nodes, 1e6, a, newFront())
				t.Logf("%.3f changed, truth %.3f, up to %.3f more: %s", m.Outcomes.ChangedPrefix, truth, m.MaybeChanged, m.Change)
				if math.Abs(m.Outcomes.ChangedPrefix-truth) > tolerance || m.Change != h.change {
					t.Errorf("the truth is %.3f: %+v", truth, m)
				}
				if truth > worthAdvice+tolerance && (m.Cause != api.CauseChangedPrefix || !strings.Contains(m.Advice, h.remedy)) {
					t.Errorf("%s: %s", m.Cause, m.Advice)
				}
			})
		}
	}
}

func TestRangeCoversWhatHashesHide(t *testing.T) {
	halfByHashes := func() front {
		sketched, requests := byRouters(), 0
		return func(q *Query, prompt []*passage) {
			requests++
			if requests%2 == 0 {
				sketched(q, prompt)
			}
		}
	}
	for name, h := range habits {
		for frontName, newFront := range map[string]func() front{"hashes": byHashes, "half": halfByHashes} {
			eachMix(t, name+"/"+frontName, func(t *testing.T, nodes int, a *agents) {
				h.adopt(a)
				m, truth := measure(t, nodes, 1e6, a, newFront())
				least := m.Outcomes.ChangedPrefix
				if truth < least-tolerance || truth > least+m.MaybeChanged+m.Error {
					t.Errorf("the truth is %.3f: %+v", truth, m)
				}
				if truth >= max(severeLoss, least+worthAdvice) && !strings.Contains(m.Advice, "up to") && !strings.Contains(m.Advice, "either") {
					t.Errorf("the truth is %.3f: %s", truth, m.Advice)
				}
			})
		}
	}
}

func TestOrdinaryTrafficIsNoRewrittenHistory(t *testing.T) {
	// asking makes each question from the one that was drawn.
	asking := func(a *agents, question func(own *passage) []*passage) {
		a.rewritten = 1
		a.rewrite = func(d *dialog) { d.turns[len(d.turns)-1] = question(d.turns[len(d.turns)-1][0]) }
	}
	library := func(a *agents, documents, words int) (pick func() *passage) {
		all := make([]*passage, documents)
		for i := range all {
			all[i] = a.writeAbout(words)
		}
		return func() *passage { return all[a.rng.IntN(len(all))] }
	}
	retrieving := func(perPrompt, documents int) func(a *agents) {
		return func(a *agents) {
			a.turns, a.question = 1, 30
			a.system[1] = a.write(100)
			pick := library(a, documents, 400)
			asking(a, func(own *passage) (question []*passage) {
				for range perPrompt {
					question = append(question, pick())
				}
				return append(question, own)
			})
		}
	}
	retrievingChunks := func(perPrompt, chunks int) func(a *agents) {
		return func(a *agents) {
			a.turns, a.question = 1, 30
			a.system[1] = a.write(100)
			all := make([]*passage, chunks)
			for i := range all {
				all[i] = a.write(400)
			}
			asking(a, func(own *passage) (question []*passage) {
				for _, i := range a.rng.Perm(chunks)[:perPrompt] {
					question = append(question, all[i])
				}
				return append(question, own)
			})
		}
	}
	for name, c := range map[string]struct {
		capacity int
		adopt    func(a *agents)
	}{
		"chats":        {1e6, func(*agents) {}},
		"small caches": {400, func(*agents) {}},
		"small caches, and a name for each user": {400, func(a *agents) {
			a.rewrite = func(d *dialog) {
				if len(d.turns) == 1 {
					d.system[0] = a.write(a.between(1, 20))
				}
			}
		}},
		"a common ending": {1e6, func(a *agents) {
			a.turns = 1
			ending := a.write(a.between(50, 500))
			asking(a, func(*passage) []*passage { return []*passage{a.write(a.between(1000, 3000)), ending} })
		}},
		"a form around each question": {1e6, func(a *agents) {
			a.turns = a.between(1, 4)
			opening, middle, ending := a.write(40), a.write(60), a.write(40)
			asking(a, func(own *passage) []*passage { return []*passage{opening, a.writeAbout(400), middle, own, ending} })
		}},
		"retrieved documents": {1e6, func(a *agents) {
			a.turns = 1
			pick := library(a, a.between(40, 500), 300)
			asking(a, func(own *passage) []*passage { return []*passage{pick(), pick(), pick(), pick(), pick(), own} })
		}},
		"two of few documents":    {1e6, retrieving(2, 30)},
		"two of many documents":   {1e6, retrieving(2, 400)},
		"three of few documents":  {1e6, retrieving(3, 30)},
		"three of many documents": {1e6, retrieving(3, 200)},
		"two equal chunks":        {1e6, retrievingChunks(2, 30)},
		"three equal chunks":      {1e6, retrievingChunks(3, 30)},
		"a reminder after each new text": {1e6, func(a *agents) {
			a.turns = 1
			reminder := a.write(200)
			a.system = []*passage{a.system[0], reminder}
			asking(a, func(*passage) (question []*passage) {
				for range 4 {
					question = append(question, a.writeAbout(400), reminder)
				}
				return question
			})
		}},
		"agents that read the same files": {1e6, func(a *agents) {
			a.turns = 8
			pick := library(a, 40, 1200)
			asking(a, func(own *passage) []*passage {
				if len(own.tokens)%2 == 0 {
					return []*passage{own}
				}
				return []*passage{pick(), own}
			})
		}},
	} {
		for frontName, newFront := range sketchingFronts {
			eachMix(t, name+"/"+frontName, func(t *testing.T, nodes int, a *agents) {
				c.adopt(a)
				m, _ := measure(t, nodes, c.capacity, a, newFront())
				t.Logf("%.3f changed, up to %.3f more: %s", m.Outcomes.ChangedPrefix, m.MaybeChanged, m.Cause)
				// Some shared text stands where a changed prefix would, but too little of it to be named.
				if m.Outcomes.ChangedPrefix >= worthAdvice || m.MaybeChanged > tolerance || m.Cause == api.CauseChangedPrefix {
					t.Errorf("%+v", m)
				}
			})
		}
	}
}
