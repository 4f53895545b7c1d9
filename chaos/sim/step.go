package sim

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/cluster/disk/disktest"
	"github.com/kvcluster/kvcluster/cluster/state"
)

// Step is one action, followed by a period of traffic. A and B select nodes, engines or variants of the
// action, and are resolved when the step runs.
type Step struct {
	Kind string
	A, B int
	For  time.Duration // how long traffic runs before the next step
	Seed uint64        // for the random choices of the step and its traffic
}

// GoString formats the step as a Go literal for a regression test.
func (s Step) GoString() string {
	return fmt.Sprintf("{%q, %d, %d, %d * time.Millisecond, %#x}", s.Kind, s.A, s.B, s.For.Milliseconds(), s.Seed)
}

func (s Step) String() string { return fmt.Sprintf("%s(%d,%d) %v", s.Kind, s.A, s.B, s.For) }

// kinds lists all kinds of steps with their weights in Schedule. It is a slice, so that a seed always
// generates the same schedule.
var kinds = []struct {
	name   string
	weight int
	do     func(*world, *Step)
	gentle bool // the step reassigns no stream, so it is allowed with Config.Holes
}{
	{"calm", 4, func(*world, *Step) {}, true},
	{"join", 4, (*world).join, false},
	{"leave", 4, (*world).leave, false},
	{"kill", 6, (*world).kill, false},
	{"kill machine", 2, (*world).killMachine, false},
	{"stop", 3, (*world).stopOne, false},
	{"kill all", 1, (*world).killAll, false},
	{"stop all", 1, (*world).stopAll, false},
	{"snapshot", 3, (*world).snapshot, true},
	{"damage snapshot", 2, (*world).damageSnapshot, true},
	{"return", 8, (*world).restartOne, false},
	{"replace", 3, (*world).replace, false},
	{"pause", 4, (*world).pause, false},
	{"stall index", 3, (*world).stallIndex, true},
	{"depose", 2, (*world).depose, false},
	{"cut one way", 3, (*world).cutOneWay, false},
	{"cut", 3, (*world).cut, false},
	{"cut links", 3, (*world).cutLinks, true},
	{"cut raft", 2, (*world).cutRaft, true},
	{"split", 4, (*world).split, false},
	{"block port", 3, (*world).blockPort, false},
	{"full disk", 2, (*world).fullDisk, false},
	{"heal", 8, (*world).heal, true},
	{"weather", 4, (*world).badWeather, true},
	{"move", 6, (*world).move, true},
	{"widen", 5, (*world).widen, true},
	{"narrow", 2, (*world).narrow, true},
	{"slow disk", 1, (*world).slowDisk, true},
	{"restart in place", 2, (*world).engineRestartsInPlace, true},
	{"restart", 2, (*world).engineRestarts, true},
	{"restart ahead", 1, (*world).engineRestartsAhead, true},
	{"disconnect", 3, (*world).engineDisconnects, true},
	{"freeze", 2, (*world).engineFreezes, true},
	{"withhold", 4, (*world).engineWithholds, true},
	{"lose", 2, (*world).engineLoses, true},
	{"clear", 2, (*world).engineClears, true},
	{"register anew", 2, (*world).engineRegistersAnew, false}, // the leader may then move another stream for balance
	{"hand over", 2, (*world).handOver, false},
	{"cut engines", 3, (*world).cutEngines, false},
	{"slow card", 0, (*world).slowCard, false}, // needs Config.Bandwidth
	{"starve", 0, (*world).starve, false},      // the same
	{"hang disk", 0, (*world).hangDisk, false},
	{"far", 0, (*world).far, true},
	{"node clock", 0, (*world).nodeClock, true},
	{"engine clock", 0, (*world).engineClock, true},
	{"upgrade", 0, (*world).upgrade, false},    // needs Config.Upgrade
	{"roll back", 0, (*world).rollBack, false}, // the same
}

// do executes a step.
func (w *world) do(s *Step) {
	w.rng = rand.New(rand.NewPCG(s.Seed, 3))
	w.changeGuests()
	for _, k := range kinds {
		if k.name == s.Kind {
			w.counts.Steps[s.Kind]++
			w.logf("-- %v", *s)
			k.do(w, s)
		}
	}
	w.client(s)
	w.traffic(s.For)
}

// pick returns one of the nodes.
func pick(nodes []*node, i int) *node {
	if len(nodes) == 0 {
		return nil
	}
	return nodes[i%len(nodes)]
}

const maxNodes = 5

func (w *world) join(*Step) {
	if len(w.which(func(n *node) bool { return !n.left })) >= maxNodes {
		return
	}
	n := w.addNode(false)
	w.logf("%s joins", n.name)
}

func (w *world) leave(s *Step) {
	n, at := pick(w.up(), s.A), pick(w.up(), s.B)
	// At least one running node must stay.
	if n == nil || len(w.which(func(n *node) bool { return n.up() && !n.leaving })) < 2 {
		return
	}
	w.logf("%s is to leave, asked at %s", n.name, at.name)
	n.leaving = true
	w.background(5*time.Second, at, func(ctx context.Context, p *process) error {
		return p.member.Control().BeginLeave(ctx, n.name)
	}, func(err error) { w.logf("leave of %s: %v", n.name, err) })
}

func (w *world) kill(s *Step) {
	if n := pick(w.which((*node).running), s.A); n != nil {
		w.logf("%s is killed", n.name)
		n.kill()
	}
}

func (w *world) stopOne(s *Step) {
	if n := pick(w.which((*node).running), s.A); n != nil {
		long := time.Duration(s.B%4) * time.Second
		w.logf("%s is told to end; its last snapshot takes %v", n.name, long)
		n.disk.SetFileDelay(long)
		n.shutDown()
	}
}

// restartOne restarts a node that is down.
func (w *world) restartOne(s *Step) {
	if n := pick(w.which(func(n *node) bool { return n.gone }), s.A); n != nil {
		w.restart(n)
	}
}

// restart starts a node that is down, with its data unless it was removed.
func (w *world) restart(n *node) {
	if n.process == n.removed.Load() {
		w.servers++
		n.serverID = fmt.Sprintf("%s-%d", n.name, w.servers)
		n.disk = disktest.New(n.serverID, w.cfg.Seed+uint64(w.servers))
		w.logf("%s starts with an empty disk", n.name)
	} else {
		w.logf("%s starts", n.name)
	}
	n.left, n.leaving = false, false
	n.disk.SetHung(false) // a process could not even start on it
	if err := n.start(false); err != nil {
		w.fail("start %s: %v", n.name, err)
	}
	w.changed()
}

// replace permanently removes a node that is down. If the node restarts after the removal, its disk is
// empty. It may also restart with its data while the removal is pending.
func (w *world) replace(s *Step) {
	n, at := pick(w.which(func(n *node) bool { return n.gone && !n.left }), s.A), pick(w.up(), s.B)
	if n == nil || at == nil {
		return
	}
	last := n.process
	w.logf("%s is to be removed, asked at %s", n.name, at.name)
	w.background(5*time.Second, at, func(ctx context.Context, p *process) error {
		return p.member.Control().Remove(ctx, n.name, true)
	}, func(err error) {
		w.logf("removal of %s: %v", n.name, err)
		if err == nil {
			n.removed.Store(last)
		}
	})
}

func (w *world) pause(s *Step) {
	n := pick(w.which((*node).running), s.A)
	if n == nil {
		return
	}
	w.pauseFor(n, []time.Duration{200 * time.Millisecond, 900 * time.Millisecond, 3500 * time.Millisecond}[s.B%3])
}

func (w *world) pauseFor(n *node, d time.Duration) {
	w.logf("%s is paused for %v", n.name, d)
	w.net.pause(n.name, time.Now().Add(d))
	w.changed()
	time.AfterFunc(d, w.changedLater)
}

// stallIndex keeps a lane of a slow index from applying frames, while its node keeps communicating and serving.
func (w *world) stallIndex(s *Step) {
	if n := pick(w.up(), s.A); n != nil && w.cfg.Slow {
		d := time.Duration(200+s.B) * time.Millisecond
		w.logf("a lane of %s applies nothing for %v", n.name, d)
		w.noteStall(n.process, d)
		n.stalled.Store(max(n.stalled.Load(), time.Now().Add(d).UnixNano()))
	}
}

// depose cuts a node off from Raft and gossip but keeps its links. Its streams fail over without its
// knowledge, so two ingest nodes write at once.
func (w *world) depose(s *Step) {
	n := pick(w.up(), s.A)
	if n == nil {
		return
	}
	w.logf("%s is cut off from gossip and raft, and no other node is", n.name)
	w.net.isolate(n.name, planeRaft|planeGossip)
	w.changed()
}

// changedLater is the variant of changed for goroutines other than the driver. It updates only gossip.
func (w *world) changedLater() { w.gossip.update() }

func (w *world) cutOneWay(s *Step) { w.cutPair(s, allPlanes, false) }
func (w *world) cut(s *Step)       { w.cutPair(s, allPlanes, true) }
func (w *world) cutLinks(s *Step)  { w.cutPair(s, planeLinks, s.A%2 == 0) }
func (w *world) cutRaft(s *Step)   { w.cutPair(s, planeRaft, s.A%2 == 0) }

func (w *world) cutPair(s *Step, on plane, both bool) {
	all := w.which((*node).running)
	if len(all) < 2 {
		return
	}
	a := all[s.A%len(all)]
	b := all[(s.A+1+s.B%(len(all)-1))%len(all)]
	w.logf("from %s to %s nothing comes through (%v, both ways: %t)", a.name, b.name, on, both)
	w.net.setCut(a.name, b.name, on)
	if both {
		w.net.setCut(b.name, a.name, on)
	}
	w.changed()
}

func (p plane) String() string {
	switch p {
	case planeLinks:
		return "links"
	case planeRaft:
		return "raft"
	}
	return "everything"
}

// split divides the nodes, those that are down included, into two sides.
func (w *world) split(s *Step) {
	var left, right []string
	for i, n := range w.nodes {
		if s.A>>(i%8)&1 == 0 {
			left = append(left, n.name)
		} else {
			right = append(right, n.name)
		}
	}
	w.logf("%v and %v do not reach each other", left, right)
	for _, a := range left {
		for _, b := range right {
			w.net.setCut(a, b, allPlanes)
			w.net.setCut(b, a, allPlanes)
		}
	}
	w.changed()
}

// blockPort drops all link messages to a node. Gossip and Raft still reach it.
func (w *world) blockPort(s *Step) {
	n := pick(w.which((*node).running), s.A)
	if n == nil {
		return
	}
	w.logf("the link port of %s is blocked", n.name)
	for _, other := range w.nodes {
		if other != n {
			w.net.setCut(other.name, n.name, planeLinks)
		}
	}
	w.changed()
}

// cutEngines keeps one node from reaching any engine, as a firewall does.
func (w *world) cutEngines(s *Step) {
	if n := pick(w.which((*node).running), s.A); n != nil {
		w.logf("%s reaches no engine", n.name)
		n.setEnginesCut(true)
		w.changed()
	}
}

func (n *node) setEnginesCut(cut bool) {
	n.enginesCut = cut
	n.w.net.mem.Host(n.name).CutEngines(cut)
}

// fullDisk makes a node's disk writes fail, so that it cannot follow the Raft log.
func (w *world) fullDisk(s *Step) {
	if n := pick(w.which((*node).running), s.A); n != nil {
		w.logf("the disk of %s is full", n.name)
		n.disk.SetFull(true)
		n.diskFull = true
	}
}

func (w *world) heal(*Step) {
	w.logf("all reach each other in calm weather, and disks have room")
	w.healAll()
}

// healAll ends all persistent faults: network partitions, bad weather, distance, slow nodes, bad disks, frozen engines.
func (w *world) healAll() {
	w.net.heal()
	w.setDistance(0)
	for _, e := range w.engines {
		w.thaw(e)
	}
	for _, n := range w.nodes {
		n.disk.SetSyncDelay(0)
		n.disk.SetFileDelay(0)
		n.disk.SetFull(false)
		n.disk.SetHung(false)
		n.diskFull, n.starved = false, false
		n.setBandwidth(w.cfg.Bandwidth)
		n.setEnginesCut(false)
	}
	w.changed()
}

const maxWeatherDelay = 120 * time.Millisecond

func (w *world) badWeather(s *Step) {
	b := weather{delay: []time.Duration{2 * time.Millisecond, 20 * time.Millisecond, maxWeatherDelay}[s.A%3]}
	switch s.B % 4 {
	case 0:
		b.loss = 0.02
	case 1:
		b.loss, b.double = 0.15, 0.05
	case 2:
		b.reorder, b.double = 0.3, 0.05
	}
	w.logf("weather: %+v", b)
	w.net.setWeather(b)
}

// move proposes a layout change, as an operator would.
func (w *world) move(s *Step) {
	at := pick(w.up(), s.A)
	v := w.view()
	if at == nil || v == nil || len(v.Owners) == 0 {
		return
	}
	p := uint32(s.B) % w.cfg.Partitions
	m := state.Move{Partition: p, To: v.Members[w.rng.IntN(len(v.Members))].Name}
	if owners := v.Owners[p]; len(owners) > 0 && w.rng.IntN(4) > 0 {
		o := owners[w.rng.IntN(len(owners))]
		m.Drop, m.Except = o.Name, o.Except
	}
	w.logf("a move, asked at %s: %+v", at.name, m)
	w.background(5*time.Second, at, func(ctx context.Context, p *process) error {
		return w.propose(ctx, p, state.Command{Begin: &state.Begin{Moves: []state.Move{m}}})
	}, func(err error) { w.logf("move: %v", err) })
}

// handOver offers a stream to any member, as the leader does for balance or a drain. Half of the
// time the two are cut off from each other until the handover is under way, so that the successor
// receives the outgoing node's last frames late. A third of the time the engine restarts meanwhile.
func (w *world) handOver(s *Step) {
	at, v := pick(w.up(), s.A), w.view()
	if at == nil || v == nil || len(v.Catalog.Sources()) == 0 {
		return
	}
	sources := v.Catalog.Sources()
	src, to := sources[s.B%len(sources)], v.Members[w.rng.IntN(len(v.Members))].Name
	offer := state.AdvanceHandover{Source: src.ID, AssignmentEpoch: v.Assignment(src.ID).AssignmentEpoch, Step: state.HandoverOffer, To: to}
	if from := v.Assignment(src.ID).Node; s.A%2 == 0 && from != to {
		w.logf("the links between %s and %s are cut", from, to)
		w.net.setCut(from, to, planeLinks)
		w.net.setCut(to, from, planeLinks)
		w.changed()
		w.traffic(2 * sessionOver)
		defer func() {
			w.traffic(pauseOf(w.rng) / 2)
			w.heal(s)
		}()
	}
	w.logf("engine %s is offered to %s, asked at %s", src.Worker, to, at.name)
	w.background(5*time.Second, at, func(ctx context.Context, p *process) error {
		return w.propose(ctx, p, state.Command{Handover: &offer})
	}, func(err error) { w.logf("offer: %v", err) })
	if i := slices.IndexFunc(w.engines, func(e *engine) bool { return e.id == src.Worker }); i >= 0 && s.A%3 == 0 {
		if s.A%4 == 3 {
			w.restartBeforeRelease(w.engines[i], src.ID, to)
			return
		}
		w.traffic(pauseOf(w.rng) / 4)
		w.engineRestartsInPlace(&Step{A: i})
	}
}

// restartBeforeRelease pauses a successor that has just subscribed, so that it buffers an engine
// restart which the outgoing node handles.
func (w *world) restartBeforeRelease(e *engine, source uint64, successor string) {
	const pause = 400 * time.Millisecond
	for range 20 {
		w.tick(2 * time.Millisecond)
		if n := w.named(successor); n != nil && n.member.Node().View().Assignment(source).Handover.Offered() {
			w.logf("%s is paused for %v, and engine %s restarts", successor, pause, e.id)
			w.net.pause(successor, time.Now().Add(pause))
			w.changed()
			time.AfterFunc(pause, w.changedLater)
			w.batch(e)
			e.restartInPlace()
			w.batch(e)
			return
		}
	}
}

func (w *world) slowDisk(s *Step) {
	if n := pick(w.which((*node).running), s.A); n != nil {
		n.disk.SetSyncDelay(time.Duration(s.B%30) * time.Millisecond)
		w.logf("the disk of %s is slow", n.name)
	}
}

// Kinds returns the names of the kinds of steps that Schedule draws.
func Kinds() (out []string) {
	for _, k := range kinds {
		if k.weight > 0 {
			out = append(out, k.name)
		}
	}
	return out
}
