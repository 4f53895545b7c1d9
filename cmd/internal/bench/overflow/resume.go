package overflow

import (
	"cmp"
	"errors"
	"strings"
	"time"

	"github.com/kvcluster/kvcluster/cmd/internal/bench/pacedfleet"
	"github.com/kvcluster/kvcluster/router/client"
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
func (t *trial) scoreOf(worker int, tokens []uint32) (int, error) {
	r, err := t.serving()[0].HTTP.Query(t.ctx, client.Query{Model: pacedfleet.Model, Tokens: tokens})
	if err != nil {
		return 0, err
	}
	return int(r.Instances[string(pacedfleet.ID(worker))].GPU), nil
}

// pauseApplications returns applications whose system prompts the full node has dropped.
func (t *trial) pauseApplications() (apps []pacedfleet.Application, err error) {
	for i := range applications {
		apps = append(apps, t.fleet.NewApplication(i%t.fleet.Workers))
	}
	return apps, t.await("the node to drop the system prompts", func() error {
		for range turns {
			for i := range t.fleet.Workers {
				t.fleet.Prefill(i)
			}
			if err := t.drain(); err != nil {
				return err
			}
		}
		for _, a := range apps {
			if score, err := t.scoreOf(a.Worker, t.fleet.SystemPromptOf(a)); err != nil || score > 0 {
				return cmp.Or(err, errors.New("one still scores"))
			}
		}
		return nil
	})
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
func (r *resumption) step(t *trial) error {
	now := time.Since(r.began)
	for ; r.started < int(now/conversationEvery); r.started++ {
		a := r.apps[r.started%len(r.apps)]
		r.unchecked = append(r.unchecked, resumedConversation{a.Worker, t.fleet.Converse(a, conversationTokens), now})
	}
	for ; len(r.unchecked) > 0 && now-r.unchecked[0].at > time.Second; r.unchecked = r.unchecked[1:] {
		c := r.unchecked[0]
		score, err := t.scoreOf(c.worker, c.tokens)
		if err != nil {
			return err
		}
		held, v := pacedfleet.Conversation{Held: len(c.tokens)}, verdict{low: score < len(c.tokens)}
		if c.at > lateAfter {
			r.late.add(held, v)
		} else if c.at > soonAfter {
			r.soon.add(held, v)
		}
	}
	return nil
}

func (t *trial) resume() error {
	if err := t.measureFit(); err != nil {
		return err
	}
	if err := t.load(1, int(slightOverflow*float64(t.fit.blocks))); err != nil {
		return err
	}
	apps, err := t.pauseApplications()
	if err != nil {
		return err
	}
	r := resumption{apps: apps, began: time.Now()}
	var stepErr error
	_, err = t.play(t.overflowTraffic(), func() bool {
		stepErr = r.step(t)
		return stepErr != nil || time.Since(r.began) > lateAfter*3/2
	})
	t.note("soon", "%.1f %% of the %d conversations from %v to %v were exact", r.soon.exactPercent(), r.soon.asked, soonAfter, lateAfter)
	t.find("resumed", r.late.exactPercent() >= minExactPercent, "%.1f %% of the %d later ones were exact", r.late.exactPercent(), r.late.asked)
	return errors.Join(err, stepErr, t.findAdvice())
}

// findAdvice checks that a node that drops blocks says how much memory the fleet needs.
func (t *trial) findAdvice() error {
	s, err := t.serving()[0].status(t.ctx)
	var text string
	for _, p := range s.Problems {
		if p.Kind == "memory_limit" {
			text = p.Text
		}
	}
	t.find("advice", strings.Contains(text, "the fleet needs"), "%q", text)
	return err
}
