package main

import (
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/chaos/bench/pacedfleet"
)

const (
	applications       = 20
	conversationTokens = 256
	// conversationEvery gives each application a new conversation every two seconds.
	conversationEvery = 2 * time.Second / applications
	// The conversations that begin later than these times after the resumption are counted.
	soonAfter, lateAfter = 5 * time.Second, 30 * time.Second
)

// scoreOf asks by tokens, as a router does, because healing needs them.
func (t *trial) scoreOf(worker int, tokens []uint32) int {
	return int(bench.Must(t.first().HTTP.Query(t, t.fleet.Query(tokens))).Instances[string(pacedfleet.ID(worker))].GPU)
}

// pauseApplications returns applications whose system prompts the full node has dropped.
func (t *trial) pauseApplications() (apps []pacedfleet.Application) {
	for i := range applications {
		apps = append(apps, t.fleet.NewApplication(i%t.fleet.Workers))
	}
	t.cluster.Await("the node to drop the system prompts", func() error {
		for range turns {
			for i := range t.fleet.Workers {
				t.fleet.Prefill(i)
			}
			t.drain()
		}
		if slices.ContainsFunc(apps, func(a pacedfleet.Application) bool { return t.scoreOf(a.Worker, t.fleet.SystemPromptOf(a)) > 0 }) {
			return errors.New("one still scores")
		}
		return nil
	})
	return apps
}

// resumption has the conversations since the applications resumed.
type resumption struct {
	apps       []pacedfleet.Application
	began      time.Time
	started    int
	unchecked  []resumedConversation
	soon, late tally
}

type resumedConversation struct {
	worker int
	tokens []uint32
	at     time.Duration
}

// step begins the conversations that are due, and checks each a second later.
func (r *resumption) step(t *trial) {
	now := time.Since(r.began)
	for ; r.started < int(now/conversationEvery); r.started++ {
		a := r.apps[r.started%len(r.apps)]
		r.unchecked = append(r.unchecked, resumedConversation{a.Worker, t.fleet.Converse(a, conversationTokens), now})
	}
	for ; len(r.unchecked) > 0 && now-r.unchecked[0].at > time.Second; r.unchecked = r.unchecked[1:] {
		c := r.unchecked[0]
		held, v := pacedfleet.Conversation{Held: len(c.tokens)}, verdict{low: t.scoreOf(c.worker, c.tokens) < len(c.tokens)}
		if c.at > lateAfter {
			r.late.add(held, v)
		} else if c.at > soonAfter {
			r.soon.add(held, v)
		}
	}
}

func (t *trial) resume() {
	t.loadTimesFit(1, slightOverflow)
	r := resumption{apps: t.pauseApplications(), began: time.Now()}
	t.play(t.overflowTraffic(), func() bool {
		r.step(t)
		return time.Since(r.began) > lateAfter*3/2
	})
	t.note("soon", "%.1f %% of the %d conversations from %v to %v were exact", r.soon.exactPercent(), r.soon.asked, soonAfter, lateAfter)
	t.find("resumed", r.late.exactPercent() >= minExactPercent, "%.1f %% of the %d later ones were exact", r.late.exactPercent(), r.late.asked)
	var advice string // a node that drops blocks must say how much memory the fleet needs
	for _, p := range t.first().Status().Problems {
		if p.Kind == "memory_limit" {
			advice = p.Text
		}
	}
	t.find("advice", strings.Contains(advice, "the fleet needs"), "%q", advice)
}
