package sim

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"time"
)

const (
	// batchPadding follows each batch if cards are limited. It gives the small batches a realistic size.
	batchPadding = 7 << 10
	// engineRate is the bytes per second that one engine then publishes, at least.
	engineRate = int(batchPadding * time.Second / (3 * trafficInterval))
	// raftMessageBytes is what each Raft message takes of the cards.
	raftMessageBytes = 200

	// Within catchUpLimit after the last fault, or after fewer streams were late than before, a cluster
	// must keep up with the engines for keepsUpFor.
	// A stream keeps up if its last acknowledged state is younger than maxAckAge.
	catchUpLimit, keepsUpFor, maxAckAge = 60 * time.Second, 3 * time.Second, 2 * time.Second
)

// slowCards returns a schedule in which nodes use about 40 % of their cards, while cards slow down and nodes
// come and go.
func slowCards(seed uint64, steps int) (Config, []Step) {
	rng := rand.New(rand.NewPCG(seed, 20))
	cfg := Config{Seed: seed, Nodes: 3 + rng.IntN(2), Partitions: 4, Replicas: 2, Slow: seed%2 == 0, Bandwidth: 6 * engineRate, SlowVoters: true}
	cfg.Engines = 2 * cfg.Nodes
	return cfg.withHardware(), mix{"slow card": 8, "heal": 2, "kill": 2, "return": 3, "join": 1, "move": 1, "disconnect": 1, "withhold": 1}.draw(rng, cmp.Or(steps, 8))
}

// outgrow returns a schedule in which the engines send 1.3 to 1.6 times what one node's card carries, until
// two or three nodes join.
func outgrow(seed uint64, _ int) (Config, []Step) {
	rng := rand.New(rand.NewPCG(seed, 21))
	cfg := Config{Seed: seed, Nodes: 1, Engines: 8, Partitions: 4, Replicas: 2, Slow: seed%2 == 0}
	cfg.Bandwidth = cfg.Engines * engineRate * 10 / (13 + rng.IntN(4))
	overload := Step{Kind: "calm", For: time.Duration(5+rng.IntN(16)) * time.Second, Seed: rng.Uint64()}
	return cfg.withHardware(), append([]Step{overload}, mix{"join": 1}.draw(rng, 2+rng.IntN(2))...)
}

// slowCard leaves a node between a third and a tenth of its bandwidth.
func (w *world) slowCard(s *Step) {
	if n := pick(w.which((*node).running), s.A); n != nil && w.cfg.Bandwidth > 0 {
		n.setBandwidth(w.cfg.Bandwidth / (3 + s.B%8))
		w.logf("the card of %s carries %d bytes per second", n.name, n.bandwidth)
		w.changed()
	}
}

func (n *node) setBandwidth(bytesPerSecond int) {
	n.bandwidth = bytesPerSecond
	n.w.net.mem.Host(n.name).SetBandwidth(bytesPerSecond)
}

// awaitCatchUp checks that the cluster converges while the engines publish and the cards stay limited. The other
// final checks stop the engines, which ends any overload.
func (w *world) awaitCatchUp() {
	began, fewest := time.Now(), 0
	for since := began; time.Since(since) < keepsUpFor && !w.failed(); {
		w.revive()
		// Nodes may have left, and a shrunk schedule may have lost the joins that make the cards suffice.
		for n := len(w.which(func(n *node) bool { return !n.left })); n < w.cfg.Engines && 2*n*w.cfg.Bandwidth < 3*w.cfg.Engines*engineRate; n++ {
			w.join(nil)
		}
		marked := w.markedResponses()
		w.traffic(250 * time.Millisecond)
		problem := w.backlogProblem(w.markedResponses() - marked)
		if problem == "" {
			continue
		}
		// A node that took the streams of several others repays one backlog at a time, while the rest grow.
		if late := len(w.lateEngines()); late > 0 && (fewest == 0 || late < fewest) {
			began, fewest = time.Now(), late
		}
		since = time.Now()
		if time.Since(began) > catchUpLimit {
			w.fail("the cards have sufficed for %v, but %s", catchUpLimit, problem)
			w.logf("streams:%s", w.streams())
			for _, n := range w.up() {
				w.logf("backlogs at %s: %+q", n.name, fmt.Sprintf("%+v", n.member.AppendBacklogs(nil)))
			}
		}
	}
}

func (w *world) markedResponses() int64 {
	return w.tally.partial.Load() + w.tally.stale.Load() + w.tally.none.Load()
}

// lateEngines returns those whose streams do not keep up. New markers replace those that are awaited, so a stream
// that is far behind gets no acknowledgement.
func (w *world) lateEngines() (late []*engine) {
	for _, e := range w.engines {
		if e.mark != nil && time.Since(e.causes.lastAckSent) > maxAckAge {
			late = append(late, e)
		}
	}
	return late
}

// backlogProblem returns why the cluster does not keep up, or "".
func (w *world) backlogProblem(marked int64) string {
	if v := w.view(); v == nil || len(v.Jobs) > 0 || len(w.up()) < len(v.Members) {
		return "a member is down, or replicas still move"
	}
	if late := w.lateEngines(); len(late) > 0 {
		age := min(time.Since(late[0].causes.lastAckSent), time.Since(w.began))
		return fmt.Sprintf("the latest acknowledged batch of engine %s is %v old", late[0].id, age.Round(time.Millisecond))
	}
	for _, n := range w.up() { // the HTTP server, which is not simulated, adds these marks
		if backlogs := n.member.AppendBacklogs(nil); len(backlogs) > 0 {
			return fmt.Sprintf("%s reports backlogs: %+v", n.name, backlogs)
		}
	}
	if marked > 0 {
		return fmt.Sprintf("%d responses were marked or failed", marked)
	}
	return ""
}
