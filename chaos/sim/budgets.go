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

// checkRoom fails a schedule with Config.Steady if a node has exceeded its budget. A new incarnation excuses that,
// because its cache grows again, perhaps after the leader has placed its replicas. So does a move that could not wait.
func (w *world) checkRoom() {
	if excess := w.memoryLimit.exceeded.Load(); excess != nil && w.cfg.Steady && w.counts.Lives == 0 && !w.movedOwnerless {
		w.fail("a move has overfilled its target (rule R4): %s", *excess)
	}
}

// noteOwnerless records whether a new job places a partition whose owners are all down, paused or stuck. The leader
// expects it to be empty, but an owner may yet resume, or return with a snapshot.
func (w *world) noteOwnerless(v *state.View, j state.Job) {
	for _, m := range j.Moves {
		served := slices.ContainsFunc(v.Owners[m.Partition], func(o state.Owner) bool {
			owner, _ := v.Member(o.Name)
			return owner.Stuck == "" && w.named(o.Name).undisturbed()
		})
		w.movedOwnerless = w.movedOwnerless || m.To != "" && !served
	}
}
