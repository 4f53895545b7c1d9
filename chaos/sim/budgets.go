package sim

import (
	"cmp"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/indexer"
)

const (
	// typicalCache is about the number of blocks that an engine holds after a few seconds, in all tiers.
	typicalCache = 70
	// steadyCache is the number of blocks that an engine holds with Config.Steady, without its markers.
	steadyCache = families * (sharedBlocks + branches*(promptBlocks-sharedBlocks))
)

// unequalBudgets returns budgets between half and twice a node's share of the blocks.
func (c Config) unequalBudgets(rng *rand.Rand) (budgets []int) {
	share := c.Engines * typicalCache * min(c.Replicas, c.Nodes) / c.Nodes
	for range maxNodes {
		budgets = append(budgets, share*(50+rng.IntN(150))/100)
	}
	return budgets
}

// smallNodes returns a schedule in which nodes with little memory join nodes that could each hold everything, and
// then have to stand in for them. The caches do not grow, so only a move can overfill a node (rule R4).
func smallNodes(seed uint64, steps int) (Config, []Step) {
	rng := rand.New(rand.NewPCG(seed, 24))
	cfg := Config{Seed: seed, Nodes: 2 + rng.IntN(2), Engines: 2, Partitions: 8, Replicas: 2, Slow: seed%2 == 0, Steady: true}
	all := cfg.Engines * (steadyCache + int(cfg.Partitions))
	for i := range 2 * maxNodes {
		percent := 15 + rng.IntN(70)
		if i < cfg.Nodes {
			percent = 110 + rng.IntN(90)
		}
		cfg.Budgets = append(cfg.Budgets, all*percent/100)
	}
	out := mix{"join": 5, "kill": 3, "stop": 2, "leave": 2, "return": 4, "pause": 1, "cut links": 1, "heal": 1}.draw(rng, cmp.Or(steps, 6))
	for i := range out {
		out[i].For += time.Duration(rng.IntN(2)) * grace
	}
	warmUp := Step{Kind: "calm", For: 2 * time.Second, Seed: seed}
	return cfg.withHardware(), append([]Step{warmUp, {Kind: "join", For: pauseOf(rng), Seed: seed}}, out...)
}

// steady stores all prompts, and from then on only removes and stores one leaf.
func (e *engine) steady() {
	const leaf = promptBlocks - 1
	switch first := e.w.prompts[0]; e.deepest(first) {
	case -1:
		for _, p := range e.w.prompts {
			e.store(p, e.deepest(p)+1, promptBlocks, indexer.Device)
		}
	case leaf:
		e.remove(indexer.Device, first.engines[leaf])
	default:
		e.store(first, leaf, promptBlocks, indexer.Device)
	}
}

// checkHeadroom fails a schedule with Config.Steady if a node has exceeded its budget. A new incarnation excuses that,
// because its cache grows again, perhaps after the leader has placed its replicas. The blocks of a move that
// could not wait do not count.
func (w *world) checkHeadroom() {
	for _, n := range w.which(func(n *node) bool { return n.process != nil }) {
		held := int64(n.overfilled.Swap(0))
		if held == 0 || !w.cfg.Steady || w.counts.Incarnations > 0 {
			continue
		}
		if excused := w.blocksIn(n.unlimited); held-excused > n.budget.Load() {
			w.fail("a move has overfilled its target (rule R4): %s holds %d blocks, of which %d came without a limit, and has room for %d",
				n.name, held, excused, n.budget.Load())
		}
	}
}

// blocksIn returns how many blocks the engines hold in some partitions.
func (w *world) blocksIn(partitions map[uint32]bool) (blocks int64) {
	for _, e := range w.engines {
		l, _ := incarnationIn(w.committed.latest, e.id)
		for _, c := range e.claims() {
			if partitions[w.layout.Partition(l.group, c.Path[0])] {
				blocks++
			}
		}
	}
	return blocks
}

// noteOwnerless records the moves of a new job that place a partition which no owner serves. The leader expects it to
// be empty, but an owner may yet resume, or return with a snapshot.
func (w *world) noteOwnerless(v *state.View, j state.Job) {
	for _, m := range j.Moves {
		target := pick(w.which(func(n *node) bool { return n.name == m.To }), 0)
		if target == nil {
			continue
		}
		serves := func(o state.Owner) bool { return w.serves(v, o.Name) }
		target.unlimited[m.Partition] = !slices.ContainsFunc(v.Owners[m.Partition], serves)
	}
}

// serves reports whether a member is neither down nor paused, nor stuck because of a recent fault. It serves during its drain.
func (w *world) serves(v *state.View, name string) bool {
	member, _ := v.Member(name)
	stuck := member.Stuck != "" && time.Since(w.impaired[name]) < recovers
	serving := w.which(func(n *node) bool { return n.name == name && n.responds() && n.serving.Load() })
	return !stuck && pick(serving, 0).undisturbed()
}
