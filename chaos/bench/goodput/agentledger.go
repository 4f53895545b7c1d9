package goodput

import (
	"cmp"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/chaos/mock/enginemodel"
)

const (
	forcedAdmission = 30 * time.Minute
	// llm-d takes the room of a conversation that has been idle for idleLease.
	idleLease = 10 * time.Second
	// Every dynamoTick, Dynamo pauses conversations on a rank above pauseFrom of its memory, down to pauseTo.
	// It resumes them up to resumeTo.
	dynamoTick                   = 5 * time.Second
	pauseFrom, pauseTo, resumeTo = 0.95, 0.8, 0.85
)

// agentLedger is the admission of conversations that llm-d and Dynamo have taken from ThunderAgent. An admitted
// conversation occupies the tokens of its last turn on its rank, also between turns, and its turns go there at once.
// Any other waits until it fits: paused before new ones, and the smallest first.
//
// llm-d pauses the longest idle first, and resumes a conversation only on its rank. Dynamo pauses the smallest first,
// and resumes on the emptiest rank. Here both know each rank's memory, and every client announces its last turn.
type agentLedger struct {
	s        *simulation
	policy   Policy
	admitted [][]*agent     // by engine
	byTurn   map[int]*agent // by the request that is its current or next turn
	waiting  []*agent
	due      time.Duration // of the next look at those that wait
}

type agent struct {
	turn   int
	tokens int
	engine int           // -1 while it is new
	idle   time.Duration // since when; enginemodel.Never during a turn
}

func newAgentLedger(s *simulation, p Policy) *agentLedger {
	return &agentLedger{s: s, policy: p, admitted: make([][]*agent, len(s.fleet)), byTurn: map[int]*agent{}}
}

func (l *agentLedger) hold(now time.Duration, id int, scores []score) {
	a := l.byTurn[id]
	if a == nil {
		a = &agent{engine: -1}
		l.byTurn[id] = a
	}
	if a.engine >= l.s.serving() { // its engine is drained
		l.pause(a)
		a.engine = -1
	}
	a.turn = id
	a.tokens = l.s.requests[id].input
	a.idle = enginemodel.Never
	switch emptiest := l.emptiest(); {
	case a.engine >= 0 && slices.Contains(l.admitted[a.engine], a):
		l.s.dispatch(now, id, l.route(now, id, scores))
	case a.engine < 0 && len(l.waiting) == 0 && l.room(emptiest, pauseFrom) >= a.tokens:
		l.admit(now, a, emptiest)
	default:
		l.waiting = append(l.waiting, a)
		l.changed(now)
	}
}

// changed lets llm-d react at once.
func (l *agentLedger) changed(now time.Duration) {
	if l.policy == LLMDAgents {
		l.due = now
	}
}

func (l *agentLedger) route(_ time.Duration, id int, _ []score) int { return l.byTurn[id].engine }

func (l *agentLedger) firstToken(time.Duration, int, int) {}

func (l *agentLedger) finish(now time.Duration, id, _, _ int) {
	a := l.byTurn[id]
	delete(l.byTurn, id)
	a.tokens += l.s.requests[id].output
	a.idle = now
	if l.s.requests[id].continued {
		l.byTurn[id+1] = a
	} else {
		l.pause(a)
	}
	l.changed(now)
}

func (l *agentLedger) abandon(_ time.Duration, id, _ int) { l.pause(l.byTurn[id]) }

func (l *agentLedger) release(now time.Duration) time.Duration {
	if now >= l.due {
		l.admitWaiting(now)
		l.due = now + time.Second
		if l.policy == DynamoAgents {
			l.pauseSmallest()
			l.due = now + dynamoTick
		}
	}
	if len(l.byTurn) == 0 {
		return enginemodel.Never
	}
	return l.due
}

func (l *agentLedger) admitWaiting(now time.Duration) {
	slices.SortStableFunc(l.waiting, func(a, b *agent) int {
		return cmp.Or(cmp.Compare(min(b.engine, 0), min(a.engine, 0)), cmp.Compare(a.tokens, b.tokens))
	})
	var left []*agent
	for _, a := range l.waiting {
		if engine, fits := l.place(now, a); fits || now-l.s.flights[a.turn].arrival >= forcedAdmission {
			l.admit(now, a, engine)
		} else {
			left = append(left, a)
		}
	}
	l.waiting = left
}

// place returns the best engine for a conversation, and whether the conversation fits there.
func (l *agentLedger) place(now time.Duration, a *agent) (engine int, fits bool) {
	engine = l.emptiest()
	switch {
	case l.policy == DynamoAgents:
		return engine, l.room(engine, resumeTo) >= a.tokens
	case a.engine >= 0 && a.engine < l.s.serving():
		return a.engine, l.reclaim(now, a.engine, a.tokens)
	}
	for offset := range l.s.serving() {
		if other := (engine + offset) % l.s.serving(); l.reclaim(now, other, a.tokens) {
			return other, true
		}
	}
	return engine, false
}

// reclaim makes room by pausing conversations whose lease has ended, if those suffice.
func (l *agentLedger) reclaim(now time.Duration, engine, tokens int) bool {
	var expired []*agent
	room := l.room(engine, 1)
	for _, a := range l.admitted[engine] {
		if a.idle <= now-idleLease {
			expired = append(expired, a)
			room += a.tokens
		}
	}
	if room < tokens {
		return false
	}
	slices.SortFunc(expired, func(a, b *agent) int { return cmp.Compare(a.idle, b.idle) })
	for i := 0; l.room(engine, 1) < tokens; i++ {
		l.pause(expired[i])
	}
	return true
}

// pauseSmallest takes idle conversations first. A pause lets a running turn finish.
func (l *agentLedger) pauseSmallest() {
	running := func(a *agent) time.Duration { return a.idle / enginemodel.Never }
	for engine := range l.admitted {
		if l.room(engine, pauseFrom) >= 0 {
			continue
		}
		for l.room(engine, pauseTo) < 0 {
			l.pause(slices.MinFunc(l.admitted[engine], func(a, b *agent) int {
				return cmp.Or(cmp.Compare(running(a), running(b)), cmp.Compare(a.tokens, b.tokens))
			}))
		}
	}
}

func (l *agentLedger) admit(now time.Duration, a *agent, engine int) {
	a.engine = engine
	l.admitted[engine] = append(l.admitted[engine], a)
	l.s.dispatch(now, a.turn, engine)
}

func (l *agentLedger) pause(a *agent) {
	l.admitted[a.engine] = slices.DeleteFunc(l.admitted[a.engine], func(other *agent) bool { return other == a })
}

// room returns the tokens that an engine can admit within a share of its memory.
func (l *agentLedger) room(engine int, share float64) int {
	tokens := int(share * float64(l.s.fleet[engine].KVTokens))
	for _, a := range l.admitted[engine] {
		tokens -= a.tokens
	}
	return tokens
}

func (l *agentLedger) emptiest() (engine int) {
	for i := range l.s.serving() {
		if l.room(i, 1) > l.room(engine, 1) {
			engine = i
		}
	}
	return engine
}
