package sim

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/kvcluster/kvcluster/cluster/search"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/transport"
	"github.com/kvcluster/kvcluster/transport/transporttest"
)

const (
	// A starved node stops for starvedStop in every starvedEvery.
	starvedStop, starvedEvery = 250 * time.Millisecond, 400 * time.Millisecond
	// farDelay is half of the longest round trip that must not count as congestion.
	farDelay = 25 * time.Millisecond
	// No handover is marked within quickHandover of its offer. At farDelay it ends within farHandover.
	quickHandover, farHandover = 200 * time.Millisecond, 1200 * time.Millisecond
	// quarantineAfter outlasts the detection of a slow node and the failover of its streams.
	quarantineAfter = 4 * time.Second
)

// badNodes returns a schedule in which nodes stay slow, or keep a hung disk, for long enough to be quarantined.
func badNodes(seed uint64, steps int) (Config, []Step) {
	rng := rand.New(rand.NewPCG(seed, 22))
	cfg := Config{Seed: seed, Nodes: 3 + rng.IntN(3), Partitions: 4, Replicas: 2, Slow: seed%2 == 0, Bandwidth: 6 * engineRate, SlowVoters: true}
	cfg.Engines = 2 * cfg.Nodes
	out := mix{"slow card": 4, "starve": 3, "hang disk": 3, "cut engines": 1, "heal": 2, "kill": 1, "return": 2, "leave": 1, "far": 1, "engine clock": 1}.draw(rng, cmp.Or(steps, 4))
	if rng.IntN(4) == 0 { // the others may lack the memory for a slow node's work
		cfg.Budgets = cfg.unequalBudgets(rng)
	}
	for i := range out {
		out[i].For += quarantineAfter
	}
	return cfg.withHardware(), out
}

// faultyClocks returns a schedule of distance, slews and steps on a lightly loaded cluster. None of them is pressure.
func faultyClocks(seed uint64, steps int) (Config, []Step) {
	rng := rand.New(rand.NewPCG(seed, 23))
	cfg := Config{Seed: seed, Nodes: 2 + rng.IntN(3), Engines: 4, Partitions: 4, Replicas: 2, Whole: true, Unpressed: true}
	cfg.NoPings = seed%3 == 0
	if !cfg.NoPings {
		cfg.Bandwidth = 100 * engineRate
	}
	out := mix{"far": 1, "node clock": 3, "engine clock": 3}.draw(rng, cmp.Or(steps, 5))
	for i := range out {
		out[i].For += steadyClock
	}
	return cfg.withHardware(), out
}

// steadyClock separates two steps of a clock. A stream without pings cannot tell a faster series from a backlog.
const steadyClock = 3500 * time.Millisecond

// clock is the time of a node or an engine. The zero value is exact. It is safe for concurrent use.
type clock struct {
	mu     sync.Mutex
	since  time.Time
	offset time.Duration // at since
	slew   float64
}

// Now returns the clock's time.
func (c *clock) Now() time.Time {
	c.mu.Lock()
	defer c.mu.Unlock()
	return time.Now().Add(c.offsetLocked())
}

func (c *clock) offsetLocked() time.Duration {
	if c.slew == 0 {
		return c.offset
	}
	return c.offset + time.Duration(c.slew*float64(time.Since(c.since)))
}

// change steps the clock, and sets its slew.
func (c *clock) change(step time.Duration, slew float64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.since, c.offset, c.slew = time.Now(), c.offsetLocked()+step, slew
}

// clockedMesh gives a node's links that node's clock.
type clockedMesh struct {
	transport.MeshNetwork
	clock *clock
}

// Now implements transport.MeshNetwork.
func (m clockedMesh) Now() time.Time { return m.clock.Now() }

var slews = []float64{-0.1, 0, 0.1}

// nodeClock slews a node's monotonic clock, which can step only forward. Rates must differ by at most the links' margin,
// so the other nodes become exact.
func (w *world) nodeClock(s *Step) {
	if n := pick(w.up(), s.A); n != nil {
		for _, other := range w.nodes {
			other.clock.change(0, 0)
		}
		w.traffic(500 * time.Millisecond)
		w.awaitRoundTrips(n)
		step, slew := time.Duration(s.B%2)*300*time.Millisecond, slews[s.B%3]
		w.logf("the clock of %s steps by %v and slews by %v", n.name, step, slew)
		n.clock.change(step, slew)
	}
}

// awaitRoundTrips returns when a node has no RPC in flight. It cannot tell a step of its clock during a round trip from
// a delay, and a slew that has ended can still cause one at any time.
func (w *world) awaitRoundTrips(n *node) {
	sent := func() (bytes uint64) {
		for _, peer := range n.member.Links() {
			bytes += peer.CallsOut
		}
		return bytes
	}
	for range 100 {
		before := sent()
		w.tick(3 * farDelay)
		if sent() == before {
			return
		}
	}
	w.fail("%s keeps sending RPCs", n.name)
}

func (w *world) engineClock(s *Step) {
	e := w.engines[s.A%len(w.engines)]
	step, slew := []time.Duration{0, -time.Minute, -1500 * time.Millisecond, -600 * time.Millisecond, time.Second}[s.B%5], slews[s.B%3]
	w.logf("the clock of engine %s steps by %v and slews by %v", e.id, step, slew)
	e.clock.change(step, slew)
}

// far puts all nodes and engines at a distance from each other, until the faults end.
func (w *world) far(*Step) {
	w.logf("every path takes %v", farDelay)
	w.setDistance(farDelay)
}

// noteFarHandover records when a handover was first seen, if the nodes are far apart.
func (w *world) noteFarHandover(source, handover uint64) {
	if w.distance > 0 {
		w.farHandovers.LoadOrStore([2]uint64{source, handover}, time.Now())
	}
}

// markedByFarHandover reports whether distance explains all marks of a response. The leader may move a stream
// for its event rate at any time, and the round trips of that handover then add up to over 0.2 s (promise 9).
func (w *world) markedByFarHandover(a response) bool {
	otherMark := func(missing string) bool { return !strings.HasSuffix(missing, search.SlowHandover) }
	if len(a.Missing) == 0 || slices.ContainsFunc(a.Missing, otherMark) {
		return false
	}
	for _, offered := range w.farHandovers.Range {
		if age := time.Since(offered.(time.Time)); age > quickHandover && age < farHandover {
			return true
		}
	}
	return false
}

func (w *world) setDistance(d time.Duration) {
	w.distance = d
	w.net.setDistance(d)
	for _, e := range w.engines {
		for _, address := range []string{e.endpoint, e.replay} {
			w.net.mem.SetDelay(address, transporttest.ToIndexer, d)
			w.net.mem.SetDelay(address, transporttest.ToEngine, d)
		}
	}
}

// starve imitates a node that lacks CPU: it stops again and again, and reads a fifth of its input.
func (w *world) starve(s *Step) {
	if n := pick(w.which((*node).running), s.A); n != nil && w.cfg.Bandwidth > 0 {
		w.logf("%s is starved", n.name)
		n.starved = true
		n.setBandwidth(w.cfg.Bandwidth / 10)
		w.changed()
	}
}

// stopStarved begins the next stop of each starved node.
func (w *world) stopStarved() {
	for _, n := range w.nodes {
		if n.starved && w.net.pauseLeft(n.name) <= starvedStop-starvedEvery {
			w.net.pause(n.name, time.Now().Add(starvedStop))
			time.AfterFunc(starvedStop, w.changedLater)
		}
	}
}

func (w *world) hangDisk(s *Step) {
	if n := pick(w.which((*node).running), s.A); n != nil {
		w.logf("the disk of %s hangs", n.name)
		n.disk.SetHung(true)
		n.diskFull = true
	}
}

// checkQuarantines fails a schedule if a quarantine begins while the quarantined members are no minority.
func (w *world) checkQuarantines(v *state.View) {
	quarantined, begins := map[string]bool{}, false
	for _, m := range v.Members {
		if m.Quarantine.IsZero() {
			continue
		}
		quarantined[m.Name] = true
		if !w.quarantined[m.Name] {
			begins = true
			w.counts.Quarantines++
			w.logf("%s is quarantined because of its %s", m.Name, m.Quarantine.Cause)
		}
	}
	if begins {
		w.check(minority(len(quarantined), len(v.Members)))
	}
	w.quarantined = quarantined
}

// checkPressure fails a schedule with Config.Unpressed at any sign of pressure.
func (w *world) checkPressure() {
	if w.cfg.SlowVoters {
		w.raft.setSlowQuorum(w.quorumIsSlow())
	}
	for _, n := range w.up() {
		if !w.cfg.Unpressed {
			return
		}
		if backlogs := n.member.AppendBacklogs(nil); len(backlogs) > 0 || n.member.Congested() {
			w.fail("%s is congested (%t), or reports backlogs: %+v", n.name, n.member.Congested(), backlogs)
		}
	}
}

// quorumIsSlow reports whether a slow node is needed for a quorum, in the Raft configuration on any running node's disk.
func (w *world) quorumIsSlow() bool {
	healthy, anySlow := map[raft.ServerID]bool{}, false
	for _, n := range w.up() {
		healthy[raft.ServerID(n.serverID)] = !n.hasSlowCard() && !n.diskFull
		anySlow = anySlow || n.hasSlowCard()
	}
	return anySlow && slices.ContainsFunc(w.up(), func(n *node) bool {
		voters, good := 0, 0
		for _, s := range w.committed.configurationIn(n.log).Servers {
			if s.Suffrage != raft.Voter {
				continue
			}
			voters++
			if healthy[s.ID] {
				good++
			}
		}
		return voters > 0 && 2*good <= voters
	})
}

// hasSlowCard reports whether a step has slowed a node's card, or the card has had no break for a heartbeat. A backlog
// fills even a healthy card, and Raft shares it.
func (n *node) hasSlowCard() bool {
	slowed := n.bandwidth > 0 && n.bandwidth < n.w.cfg.Bandwidth
	return slowed || n.w.net.mem.Host(n.name).BusyFor() >= heartbeat
}

func minority(quarantined, members int) string {
	if 2*quarantined >= members {
		return fmt.Sprintf("%d of %d members are quarantined", quarantined, members)
	}
	return ""
}

// pressureLasts is how long a node's pressure outlasts its reason.
const pressureLasts = 500 * time.Millisecond

// leaderTick is the default of control.Config.Tick.
const leaderTick = 200 * time.Millisecond

// round returns the interval of the health checks.
func (w *world) round() time.Duration { return w.stuckAfter() / 5 }

// faultVisibleFor returns how long after its end a fault can count against a node.
func (w *world) faultVisibleFor() time.Duration { return pressureLasts + 2*w.round() }

// quarantineWithin returns how long after its end a fault can cause a quarantine. Messages that it has delayed are
// still on their way, and each of the two rounds waits for the leader's next tick.
func (w *world) quarantineWithin() time.Duration {
	return 2*maxWeatherDelay + w.faultVisibleFor() + 2*leaderTick
}

// noteStall records a stall that begins now. Stalls of one index add up to a fault if four rounds of health checks
// can see them without two good rounds in between.
func (w *world) noteStall(p *process, d time.Duration) {
	if p.stall() < -w.faultVisibleFor() {
		p.stallsBegan = time.Now()
	}
	if time.Since(p.stallsBegan)+d+pressureLasts >= transport.LateAfter+4*w.round() {
		w.stalledLong.Store(p.boot, true)
	}
}

func (w *world) quarantinedForStalls(m state.Member) bool {
	_, justified := w.stalledLong.Load(m.Boot)
	return justified && !m.Quarantine.IsZero()
}
