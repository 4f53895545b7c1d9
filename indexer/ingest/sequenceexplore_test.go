package ingest

import (
	"flag"
	"fmt"
	"slices"
	"strings"
	"testing"
)

// TestExplore visits every order of the steps of an engine, the network and a stream, with a bounded number of
// batches and faults. From every state it also ends the faults, runs until nothing is left to do, and checks the
// final state.
//
// It assumes that a restart closes the subscription's connection, that a connection keeps the order of its
// messages, and that engines do not push. An engine drops replies only from a full queue, so the first reply is
// lost only with the whole response.

var moreFaults = flag.Int("faults", 0, "faults to explore beyond each scenario's own")

type scenario struct {
	name            string
	batches, faults uint8
	// The kinds of fault that may occur.
	loses, repeats, oversize, garbles, silence, restarts, rolls bool

	noEndpoint bool
	forgets    bool // the caller remembers no digests
	freezes    bool // a handover pauses the stream
	dumps      bool // see Facts.Dumps
}

var scenarios = []scenario{
	{name: "lost", batches: 3, faults: 3, loses: true},
	{name: "repeated", batches: 3, faults: 2, loses: true, repeats: true},
	{name: "oversized", batches: 3, faults: 2, loses: true, oversize: true, garbles: true},
	{name: "unanswered", batches: 3, faults: 2, loses: true, silence: true, oversize: true, rolls: true},
	{name: "restarted", batches: 2, faults: 2, loses: true, restarts: true, silence: true, garbles: true, oversize: true},
	{name: "digests forgotten", batches: 3, faults: 1, loses: true, restarts: true, forgets: true},
	{name: "paused", batches: 2, faults: 2, loses: true, silence: true, freezes: true},
	{name: "dumps", batches: 3, faults: 2, loses: true, silence: true, rolls: true, dumps: true},
	{name: "no endpoint", batches: 3, faults: 3, loses: true, repeats: true, oversize: true, garbles: true, restarts: true, noEndpoint: true},
}

type move struct {
	name     string
	fault    bool
	possible func(*model) bool
	do       func(*model)
}

func canPublish(m *model) bool { return m.next < m.batches }
func canRequest(m *model) bool { return m.Phase == StreamLive && !m.noEndpoint }
func canFetch(m *model) bool   { return m.dumps && canRequest(m) && m.NeedsDump() && m.next > 0 }

// work lists the moves that happen without faults or new input, in the order in which quiesce tries them.
var work = []move{
	{"deliver live", false, func(m *model) bool { return m.live.n > 0 }, (*model).deliverLive},
	{"connect", false, func(m *model) bool { return m.Phase == StreamIdle && !m.reachable }, (*model).connect},
	{"resume", false, func(m *model) bool { return m.Phase == StreamWaiting }, func(m *model) { m.become(EventStarted) }},
	{"respond", false, func(m *model) bool { return m.request.Set && !m.silent }, (*model).respond},
	{"deliver reply", false, func(m *model) bool { return m.replies.n > 0 }, (*model).deliverReply},
	{"time out", false, func(m *model) bool {
		return m.Phase >= StreamProbing && m.replies.n == 0 && (m.silent || !m.request.Set)
	}, (*model).timeout},
	{"fetch", false, canFetch, func(m *model) { m.become(EventFetched) }},
	{"check", false, func(m *model) bool { return canRequest(m) && !canFetch(m) && m.NeedsCheck() }, func(m *model) { m.hurried = false; m.become(EventChecked) }},
}

var moves = append(slices.Clip(work), []move{
	{"publish", false, canPublish, func(m *model) { m.publish(whole, false) }},
	{"probe", false, func(m *model) bool { return canRequest(m) && m.Cursor.Set && !m.NeedsCheck() }, func(m *model) { m.hurried = false; m.become(EventProbed) }},
	{"pause", false, func(m *model) bool { return m.freezes && m.Phase.Current() }, func(m *model) { m.become(EventHeld) }},
	{"end silence", false, func(m *model) bool { return m.silent }, func(m *model) { m.silent = false }},

	{"lose a batch", true, func(m *model) bool { return m.loses && canPublish(m) }, func(m *model) { m.publish(whole, true) }},
	{"lose a reply", true, func(m *model) bool { return m.loses && m.replies.n > 0 && m.Answer.Stage > ReplayUnheard }, func(m *model) { m.replies.remove(0); m.lostReplies++ }},
	{"lose the response", true, func(m *model) bool { return m.loses && m.replies.n > 0 }, func(m *model) { m.replies = queue{} }},
	{"disconnect", true, func(m *model) bool { return m.loses && m.reachable }, (*model).disconnect},
	{"repeat a batch", true, func(m *model) bool { return m.repeats && m.live.n > 0 && m.live.items[0].kind != closed }, func(m *model) { m.live.insert(0, m.live.items[0]) }},
	{"repeat a reply", true, func(m *model) bool { return m.repeats && m.replies.n > 1 }, func(m *model) { m.replies.insert(1, m.replies.items[0]) }},
	{"publish oversized", true, func(m *model) bool { return m.oversize && canPublish(m) }, func(m *model) { m.publish(oversized, false) }},
	{"publish garbage", true, func(m *model) bool { return m.garbles && canPublish(m) }, func(m *model) { m.publish(garbage, false) }},
	{"fall silent", true, func(m *model) bool { return m.silence && !m.silent }, func(m *model) { m.silent = true }},
	{"respond late", true, func(m *model) bool { return m.silence && m.Phase >= StreamProbing }, (*model).timeout},
	{"roll the buffer", true, func(m *model) bool { return m.rolls && m.oldest+1 < m.next }, func(m *model) { m.oldest = m.next - 1 }},
	{"restart", true, func(m *model) bool { return m.restarts && m.run == 0 }, (*model).restart},
}...)

func (m *model) take(x *move) {
	if x.fault {
		m.spent++
	}
	x.do(m)
	m.settle()
	if m.inexact && !m.Gapped {
		m.fail("the slot lacks a batch, unmarked")
	}
	if m.Endpoint == EndpointSilent && m.Phase.Replays() {
		m.fail("the stream waits for an endpoint that is known to be silent")
	}
}

// quiesce ends the faults, publishes a last batch, runs the remaining work, and checks the outcome.
func (m *model) quiesce() {
	m.silent = false
	for _, last := range []bool{false, true} {
		if last {
			m.publish(whole, false)
		}
		for steps := 0; m.err == nil; steps++ {
			i := slices.IndexFunc(work, func(x move) bool { return x.possible(m) })
			if i < 0 {
				break
			} else if steps > 100 {
				m.fail("the stream does not come to rest")
			}
			m.take(&work[i])
		}
	}
	// The engine can replay every batch from available on.
	available := max(m.oldest, m.hidden)
	for seq := range m.next {
		if m.kinds[seq] != whole {
			available = max(available, seq+1)
		}
	}
	switch {
	case m.err != nil:
	case m.Phase != StreamLive || !m.Cursor.Set || m.Cursor.Seq != uint64(m.next-1):
		m.fail("at rest the stream is %v at %+v, and the engine at %d", m.Phase, m.Cursor, m.next-1)
	case slices.ContainsFunc(m.runs[m.lowest:m.next], func(run uint8) bool { return run != m.run }):
		m.fail("at rest the slot has batches of the runs %v", m.runs)
	case m.dumps && (m.inexact || m.lowest > 0 || m.reported):
		m.fail("the slot was cleared, or at rest differs from the engine's cache")
	case m.Missed() != (m.lowest > 0):
		m.fail("at rest the slot begins at batch %d, but its history is %d", m.lowest, m.History)
	case slices.Contains(m.dropped[:m.lowest], true) && !m.reported:
		m.fail("batches were dropped without a report")
	case m.lowest > available && !m.noEndpoint && m.lostReplies < 2: // two lost replies are indistinguishable from a hole
		m.fail("at rest the slot begins at batch %d, but the engine can replay from %d on", m.lowest, available)
	}
}

// explore returns the number of states. If it finds a violation, the error has the shortest path to it.
func explore(sc *scenario, taken *transitionSet) (states int, err error) {
	type visit struct {
		world
		parent int
		by     *move
	}
	seen, all := map[world]bool{{}: true}, []visit{{}}
	violation := func(err error, v visit) (int, error) {
		var path []string
		for ; v.by != nil; v = all[v.parent] {
			path = append(path, v.by.name)
		}
		slices.Reverse(path)
		return len(all), fmt.Errorf("%w, after: %s", err, strings.Join(path, ", "))
	}
	m := model{scenario: sc, taken: taken}
	for i := 0; i < len(all); i++ {
		m.world = all[i].world
		if m.quiesce(); m.err != nil {
			return violation(m.err, all[i])
		}
		for j := range moves {
			x := &moves[j]
			m.world = all[i].world
			if !x.possible(&m) || x.fault && int(m.spent) >= int(sc.faults)+*moreFaults {
				continue
			}
			if m.take(x); m.err != nil {
				return violation(m.err, visit{parent: i, by: x})
			}
			if !seen[m.world] {
				seen[m.world] = true
				all = append(all, visit{m.world, i, x})
			}
		}
	}
	return len(all), nil
}

func TestExplore(t *testing.T) {
	var taken transitionSet
	complete := 0
	for _, sc := range scenarios {
		t.Run(sc.name, func(t *testing.T) {
			states, err := explore(&sc, &taken)
			t.Logf("%d states", states)
			if err != nil {
				t.Fatal(err)
			}
			complete++
		})
	}
	if complete < len(scenarios) {
		return
	}
	for e, name := range eventNames(t) {
		if pushed := StreamEvent(e) == EventCollided || StreamEvent(e) == EventParted; e > 0 && !pushed && !slices.Contains(taken[e][:], true) {
			t.Errorf("no scenario has the event %s", name)
		}
	}
}
