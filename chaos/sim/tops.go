package sim

import (
	"cmp"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/cluster/state"
)

// topLifetime is how much older than an acknowledged state a response from tops may be (docs/design/queries.md).
const topLifetime = 125 * time.Millisecond

// Tops returns a schedule in which busy clients make the nodes follow tops, while stripes move and nodes fail and
// pause. Every fourth one upgrades the cluster first.
func Tops(seed uint64, steps int) (Config, []Step) {
	rng := rand.New(rand.NewPCG(seed, 28))
	cfg := Config{Seed: seed, Nodes: 4 + rng.IntN(2), Engines: 5, Partitions: 1, Replicas: 1, Slow: seed%2 == 0, Stripes: true, BusyClients: true}
	if rng.IntN(2) == 0 {
		cfg.Nodes = 6
		cfg.Replicas = 2
	}
	list := mix{
		"calm": 4, "widen": 4, "narrow": 1, "kill": 2, "return": 4, "pause": 3, "hand over": 2, "depose": 1, "cut links": 1, "cut raft": 1,
		"stall index": 1, "heal": 3, "restart": 1, "register anew": 1,
	}.draw(rng, cmp.Or(steps, 12))
	if seed%4 == 3 {
		cfg.Upgrade = true
		list = append(mix{"upgrade": 1}.draw(rng, cfg.Nodes), list...)
	}
	return cfg.withEngineKinds().withHardware(), list
}

// busyClients queries every node several times in one round of traffic.
func (w *world) busyClients() {
	const queriesPerRound = 3
	for _, n := range w.up() {
		for range queriesPerRound {
			w.query(n, w.rng.IntN(numPrompts), time.Duration(w.rng.Int64N(int64(trafficInterval))))
		}
	}
}

// TopCounts counts the checked responses that have used tops: all of them, and those in each situation.
type TopCounts [numSituations]int64

// situation is an index in TopCounts.
type situation int

const (
	anyTime       situation = iota
	duringMove              // a layout change is in progress
	afterFailover           // a member is down, and a stream has been reassigned within a second
	duringPause             // a node is paused
	afterUpgrade            // the schedule began with the old release
	numSituations
)

// topTally is a TopCounts that queries update.
type topTally [numSituations]atomic.Int64

func (t *topTally) counts() (c TopCounts) {
	for s := range t {
		c[s] = t[s].Load()
	}
	return c
}

// situations returns those that hold now.
func (w *world) situations() []situation {
	now := []situation{anyTime}
	if v := w.latest.view(); v != nil && len(v.Jobs) > 0 {
		now = append(now, duringMove)
	}
	reassigned := false
	for _, at := range w.handed {
		reassigned = reassigned || time.Since(at) < time.Second
	}
	if reassigned && slices.ContainsFunc(w.nodes, func(n *node) bool { return n.gone && !n.left }) {
		now = append(now, afterFailover)
	}
	if slices.ContainsFunc(w.nodes, func(n *node) bool { return w.net.pauseLeft(n.name) > 0 }) {
		now = append(now, duringPause)
	}
	if w.cfg.Upgrade {
		now = append(now, afterUpgrade)
	}
	return now
}

// allowForTops moves the acknowledged states of a response that has used tops back by their lifetime, and counts it.
func (w *world) allowForTops(a response, from []since, began time.Time, situations []situation) {
	if !a.view.Supports(state.Protocol16) {
		w.fail("%s has used tops at protocol %d", a.at, a.view.Protocol)
	}
	for k, e := range w.engines {
		from[k] = e.ackedAt(began.Add(-topLifetime))
	}
	for _, s := range situations {
		count(&w.tally.tops[s], !a.Stale)
	}
}
