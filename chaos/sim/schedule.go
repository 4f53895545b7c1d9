package sim

import (
	"cmp"
	"math/rand/v2"
	"time"
)

// Schedule generates a schedule from all kinds of steps. If steps is 0, the seed determines the length.
func Schedule(seed uint64, steps int) (Config, []Step) {
	rng := rand.New(rand.NewPCG(seed, 0))
	cfg := Config{
		Seed: seed, Nodes: 2 + rng.IntN(3), Engines: 2 + rng.IntN(2), Partitions: uint32(4 << rng.IntN(2)), Replicas: 2,
	}
	cfg.Slow = seed%2 == 0
	cfg.Stripes = seed%3 == 0
	cfg.SnapshotEvery = snapshotEvery(rng)
	cfg.Holes = rng.IntN(6) == 0
	if !cfg.Holes && rng.IntN(8) == 0 {
		cfg.Headroom = 20 + rng.Uint64N(60)
	}
	if rng.IntN(6) == 0 {
		cfg.Replicas = 1 + 2*rng.IntN(2)
	}
	if !cfg.Holes && rng.IntN(4) == 0 {
		cfg.Budgets = cfg.unequalBudgets(rng)
	}
	cfg.Guests = hasGuests(seed) && !cfg.Holes && !cfg.limitsMemory()
	weights := make([]int, len(kinds))
	for i, k := range kinds {
		if k.gentle || !cfg.Holes {
			weights[i] = k.weight
		}
	}
	if steps == 0 {
		steps = 10 + rng.IntN(16)
	}
	return cfg.withEngineKinds().withHardware(), draw(rng, weights, steps)
}

// hasGuests selects half of the seeds, independently of the other choices.
func hasGuests(seed uint64) bool { return seed%13%2 == 1 }

// withEngineKinds gives two of five seeds offloading engines, and one of those a hybrid engine.
// Two of seven get relays, and five of eleven late links.
func (c Config) withEngineKinds() Config {
	c.Offload, c.Hybrid = c.Seed%5 < 2, c.Seed%5 == 1
	c.Relays, c.LateLinks = c.Seed%7 >= 5, c.Seed%11 >= 6
	return c
}

// DynamoWorkers returns a schedule of one of three other families, in which one engine is a Dynamo worker.
func DynamoWorkers(seed uint64, steps int) (Config, []Step) {
	cfg, out := [...]func(uint64, int) (Config, []Step){Schedule, Failovers, Handovers}[seed%3](seed, steps)
	cfg.Dynamo = !cfg.Holes // a dump omits the parents that holes lack
	return cfg, out
}

// Churn returns a schedule that consists mostly of membership changes, restarts and network faults.
func Churn(seed uint64, steps int) (Config, []Step) {
	rng := rand.New(rand.NewPCG(seed, 4))
	cfg := Config{Seed: seed, Nodes: 2 + rng.IntN(4), Engines: 1, Partitions: 4, Replicas: 2, Slow: seed%2 == 0, Relays: seed%7 >= 5, LateLinks: seed%11 >= 6, SnapshotEvery: snapshotEvery(rng)}
	cfg.Guests = hasGuests(seed)
	return cfg.withHardware(), mix{
		"join": 8, "leave": 8, "kill": 6, "kill machine": 2, "stop": 4, "kill all": 1, "stop all": 1, "return": 12, "replace": 6, "pause": 4, "cut one way": 3, "cut": 3, "cut raft": 4, "split": 3,
		"block port": 3, "full disk": 2, "heal": 6, "weather": 2, "move": 2, "widen": 2, "slow disk": 2, "calm": 2,
	}.draw(rng, steps)
}

// Moves returns a schedule in which replicas move while indexes and Raft logs lag.
func Moves(seed uint64, steps int) (Config, []Step) {
	rng := rand.New(rand.NewPCG(seed, 7))
	cfg := Config{Seed: seed, Nodes: 3 + rng.IntN(2), Engines: 3, Partitions: 4, Replicas: 1 + rng.IntN(2), Slow: true}
	return cfg.withEngineKinds().withHardware(), mix{"move": 10, "stall index": 5, "cut raft": 4, "heal": 2, "weather": 1}.draw(rng, steps)
}

// Rebalance returns a schedule in which replicas move and nothing fails, so no response may be partial.
func Rebalance(seed uint64, steps int) (Config, []Step) {
	rng := rand.New(rand.NewPCG(seed, 10))
	cfg := Config{Seed: seed, Nodes: 3 + rng.IntN(2), Engines: 3, Partitions: 4, Replicas: 1 + rng.IntN(2), Slow: true, Whole: true}
	return cfg.withHardware(), mix{"move": 10, "widen": 4, "narrow": 2, "stall index": 4, "slow disk": 2}.draw(rng, steps)
}

// Striping returns a schedule in which partitions widen and narrow while owners, ingest nodes and
// leaders fail.
func Striping(seed uint64, steps int) (Config, []Step) {
	rng := rand.New(rand.NewPCG(seed, 11))
	cfg := Config{Seed: seed, Nodes: 3 + rng.IntN(3), Engines: 4, Partitions: 2, Replicas: 1 + rng.IntN(2), Slow: seed%2 == 0, Stripes: true}
	return cfg.withEngineKinds().withHardware(), mix{"widen": 10, "narrow": 3, "kill": 3, "return": 4, "cut raft": 2, "cut links": 2, "stall index": 2, "heal": 3, "leave": 1, "join": 1}.draw(rng, steps)
}

// Failovers returns a schedule of failovers, in which the owners' applied positions differ and the
// previous ingest node keeps writing.
func Failovers(seed uint64, steps int) (Config, []Step) {
	rng := rand.New(rand.NewPCG(seed, 8))
	cfg := Config{Seed: seed, Nodes: 3 + rng.IntN(2), Engines: 3, Partitions: 4, Replicas: 1 + rng.IntN(2), Slow: seed%2 == 0}
	return cfg.withEngineKinds().withHardware(), mix{"depose": 6, "cut links": 3, "weather": 3, "heal": 3, "kill": 1, "return": 2, "stall index": 1, "restart ahead": 1}.draw(rng, steps)
}

// Handovers returns a schedule in which streams move between live nodes while owners fall silent and return.
func Handovers(seed uint64, steps int) (Config, []Step) {
	rng := rand.New(rand.NewPCG(seed, 12))
	cfg := Config{Seed: seed, Nodes: 3 + rng.IntN(2), Engines: 2, Partitions: 4, Replicas: 2, Slow: seed%2 == 0}
	return cfg.withEngineKinds().withHardware(), mix{
		"hand over": 10, "cut engines": 2, "cut links": 6, "heal": 6, "pause": 2, "stall index": 1, "cut raft": 1, "weather": 1, "move": 1, "kill": 1, "return": 1,
	}.draw(rng, cmp.Or(steps, 12))
}

// Pauses returns a schedule in which nodes and indexes stall, which must not delay the other nodes.
func Pauses(seed uint64, steps int) (Config, []Step) {
	rng := rand.New(rand.NewPCG(seed, 9))
	cfg := Config{Seed: seed, Nodes: 3 + rng.IntN(2), Engines: 3, Partitions: 4, Replicas: 2, Slow: true, Timely: true}
	return cfg.withHardware(), mix{"pause": 2, "stall index": 2, "calm": 3}.draw(rng, steps)
}

// mix maps step names to their relative frequencies.
type mix map[string]int

// draw returns the given number of steps, or 15 to 30 if that is 0.
func (m mix) draw(rng *rand.Rand, steps int) []Step {
	weights := make([]int, len(kinds))
	for i, k := range kinds {
		weights[i] = m[k.name]
	}
	if steps == 0 {
		steps = 15 + rng.IntN(16)
	}
	return draw(rng, weights, steps)
}

// draw returns random steps. weights has the relative frequency of each entry of kinds.
func draw(rng *rand.Rand, weights []int, steps int) (out []Step) {
	total := 0
	for _, w := range weights {
		total += w
	}
	for range steps {
		at := rng.IntN(total)
		for i, k := range kinds {
			if at -= weights[i]; at < 0 {
				out = append(out, Step{Kind: k.name, A: rng.IntN(1000), B: rng.IntN(1000), For: pauseOf(rng), Seed: rng.Uint64()})
				break
			}
		}
	}
	return out
}

// pauseOf returns a random delay: below 100 ms (40%), below 1 s (40%) or below 4 s (20%).
func pauseOf(rng *rand.Rand) time.Duration {
	switch n := rng.IntN(10); {
	case n < 4:
		return time.Duration(rng.IntN(100)) * time.Millisecond
	case n < 8:
		return time.Duration(100+rng.IntN(900)) * time.Millisecond
	default:
		return time.Duration(1000+rng.IntN(3000)) * time.Millisecond
	}
}
