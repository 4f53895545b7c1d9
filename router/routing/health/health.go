// Package health decides which engine ranks may receive requests. The package is pure: the caller reports each
// event with its time, and runs the probes and tests. DESIGN.md defines those terms.
//
// Only Rank.Apply changes a state, by the table of transitions. A test keeps DESIGN.md equal to that table. Among
// ranks of the same Condition, Share limits the ranks that fail more often than the others.
package health

import (
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/router/api"
)

// State is the health of one rank.
type State uint8

// The states.
const (
	Serving  State = iota
	Refusing       // the rank is full; ejecting it would take capacity from an overloaded fleet
	Silent         // a probe of the rank's engine is late
	Suspect        // its test is late, or must show that it still generates
	Failing        // ejected by a test
	Down           // ejected with its whole engine
)

// Event is the outcome of an attempt, a probe of an engine or a test of a rank.
type Event uint8

// The events. Those up to Unreachable are the outcomes of attempts.
const (
	None      Event = iota // the attempt says nothing about the rank
	Served                 // a successful response
	Responded              // a success without generation, from a rank whose last generation failed
	Missed                 // not served, possibly through no fault of the rank or the prompt
	Rejected               // 4xx, which is usually the client's own error
	Refused                // 429 or 503
	Failed                 // another 5xx, or a broken response
	Abandoned              // canceled while the rank produced nothing
	Unreachable
	Booked
	Cleared // its cache was cleared, which some engines do when they stop generating
	ProbeLate
	ProbePassed
	ProbeFailed
	TestLate
	TestPassed
	TestUnclear // the engine is full, needs a key, or does not generate
	TestFailed
	TestTimedOut
)

// The reasons for which a rank is out of service, besides those of package api.
const (
	OutErrors   = "errors"
	OutStalled  = "stalled"
	OutRefusing = "refusing"
)

var reasons = map[Event]string{
	Unreachable:  api.OutUnreachable,
	ProbeFailed:  api.OutProbe,
	TestUnclear:  OutErrors,
	TestFailed:   OutErrors,
	TestTimedOut: OutStalled,
}

const (
	// missesToTest is the number of failed or abandoned requests in a row that start a test. They do not eject the
	// rank, because a failure may be the request's fault.
	missesToTest = 2
	// errorsToEject is the number of different requests whose failures eject a rank, if its test is unclear.
	errorsToEject = 3
	// After a refusal, a rank gets no requests for minHold. Each refused trial request doubles that hold, up to
	// maxHold. While a trial request is under way, other requests are held back for up to trialHold.
	minHold   = 250 * time.Millisecond
	maxHold   = 8 * time.Second
	trialHold = time.Second
	// A first ejection lasts two probe intervals. The holds after refusals and after ejections both double at most
	// maxDoublings times.
	maxDoublings = 5
	// resetAfter is how long a rank must stay in service before its next ejection is short again.
	resetAfter = 5 * time.Minute
)

type guard uint8

const (
	always guard = iota
	holdOver
	onTrial
	manyErrors
)

// transitions is searched in order. An event without a row leaves the state as it is.
var transitions = []struct {
	events []Event
	from   []State
	when   guard
	to     State
}{
	{[]Event{Refused}, []State{Serving}, always, Refusing},
	{[]Event{Booked}, []State{Refusing}, holdOver, Refusing},
	{[]Event{Refused}, []State{Refusing}, onTrial, Refusing},
	{[]Event{Served, Responded}, []State{Refusing}, always, Serving},
	{[]Event{ProbeLate}, []State{Serving, Refusing}, always, Silent},
	{[]Event{ProbePassed}, []State{Silent}, always, Serving},
	{[]Event{TestLate, Cleared}, []State{Serving, Refusing, Silent}, always, Suspect},
	{[]Event{TestUnclear}, []State{Serving, Refusing, Silent, Suspect}, manyErrors, Failing},
	{[]Event{Served, TestPassed, TestUnclear}, []State{Suspect, Failing}, holdOver, Serving},
	{[]Event{TestFailed, TestTimedOut}, []State{Serving, Refusing, Silent, Suspect, Failing}, always, Failing},
	{[]Event{Unreachable, ProbeFailed}, []State{Serving, Refusing, Silent, Suspect, Failing}, always, Down},
	{[]Event{ProbePassed}, []State{Down}, holdOver, Serving},
}

// Rank is the health of one rank. The zero value is Serving.
type Rank struct {
	until     time.Duration // the end of the hold in Refusing, Failing and Down; otherwise 0
	resetAt   time.Duration // when ejections returns to 0
	ejections uint8         // recent ejections, each of which doubles the next hold
	refusals  uint8         // in Refusing: the refused trials, which double the hold
	misses    uint8         // Failed and Abandoned in a row
	errors    uint8         // the different requests among those that Failed
	Share                   // a decision reads only Share's last field and state of a healthy rank, so the two are adjacent
	state     State
	entered   Event // the event that caused the last transition
}

// State returns the rank's state.
func (h *Rank) State() State { return h.state }

// Apply records an event. The fingerprint identifies the request of an attempt.
func (h *Rank) Apply(e Event, fingerprint uint64, now, probeInterval time.Duration) {
	isNew := h.Share.record(e, fingerprint, now)
	switch e {
	case Served, TestPassed:
		h.misses = 0
		h.errors = 0
	case Failed, Abandoned:
		h.misses = min(h.misses+1, missesToTest)
		if isNew {
			h.errors = min(h.errors+1, errorsToEject)
		}
	}
	holds := [...]bool{
		always:     true,
		holdOver:   now >= h.until,
		onTrial:    h.entered == Booked,
		manyErrors: h.errors == errorsToEject,
	}
	for i := range transitions {
		if t := &transitions[i]; holds[t.when] && slices.Contains(t.events, e) && slices.Contains(t.from, h.state) {
			h.become(t.to, e, now, probeInterval)
			return
		}
	}
}

func (h *Rank) become(to State, e Event, now, probeInterval time.Duration) {
	switch {
	case e == Booked:
		h.until = now + trialHold
	case to == Refusing && h.state == Refusing:
		h.refusals = min(h.refusals+1, maxDoublings)
		h.until = now + min(minHold<<h.refusals, maxHold)
	case to == Refusing:
		h.until = now + minHold
		h.refusals = 0
	case to >= Failing:
		if h.state < Failing && now > h.resetAt {
			h.ejections = 0
		}
		h.until = now + 2*probeInterval<<h.ejections
		h.ejections = min(h.ejections+1, maxDoublings)
	case h.state >= Failing:
		h.until = 0
		h.resetAt = now + resetAfter
		h.errors = min(h.errors, errorsToEject-1) // one more error suffices to eject the rank again
		h.Share = Share{}
	default:
		h.until = 0
	}
	h.state = to
	h.entered = e
}

// WantsTest reports whether the rank should be tested after an event, which may be None.
func (h *Rank) WantsTest(after Event, now time.Duration) bool {
	if h.state >= Suspect && !h.OnlyCleared() {
		return h.state != Down && now >= h.until
	}
	return (after == Failed || after == Abandoned) && h.misses >= missesToTest
}

// OnlyCleared reports whether the rank is suspect only because its cache was cleared. The caller tests such a rank
// once a request could use it.
func (h *Rank) OnlyCleared() bool { return h.entered == Cleared }

// Out returns why the rank is reported as out of service, or "", and for how long at least.
func (h *Rank) Out(now time.Duration) (reason string, hold time.Duration) {
	switch {
	case h.state >= Failing:
		reason = reasons[h.entered]
	case h.state == Refusing && now < h.until:
		reason = OutRefusing
	}
	return reason, h.until - now
}

// Condition orders ranks by health, best first. A request goes to one of its candidates with the best condition.
type Condition uint8

// The conditions. Rank.Condition never returns Unresponsive or Frozen, because only the caller knows the result of
// an engine's last probe.
const (
	InService Condition = iota
	Paced
	Doubted
	Ejected
	Unresponsive // the engine's last probe failed
	Frozen       // that probe timed out
)

// Condition returns the condition of the rank's state.
func (h *Rank) Condition(now time.Duration) Condition {
	switch {
	case h.state >= Failing:
		return Ejected
	case h.state >= Silent:
		return Doubted
	case h.state == Refusing && now < h.until:
		return Paced
	}
	return InService
}

// Available reports whether a rank in this condition may get a first try, a retry or a place among the fallbacks.
// The argument best is the best condition of all the request's ranks, tried or not.
//
// The best ranks are always available, so health never takes every rank out. And a request that a healthy rank has
// refused is never retried on a rank that may hang.
func (s Condition) Available(best Condition) bool { return s < Doubted || s <= best }
