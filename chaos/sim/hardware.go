package sim

import (
	"fmt"
	"math/rand/v2"

	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/shard"
)

// withHardware gives the nodes one to three lanes, and one or two event loops. In a quarter of the seeds, nodes share machines.
// Half run the production tree. The others keep the reference index, whose imitated lanes fall further behind.
func (c Config) withHardware() Config {
	rng := rand.New(rand.NewPCG(c.Seed, 25))
	c.Lanes = 1 + rng.IntN(3)
	if !c.Slow { // a slot that changes loops awaits its lane under a mutex, which would stop the virtual clock
		c.Loops = 1 + rng.IntN(2)
	}
	if rng.IntN(4) == 0 {
		c.Machines = []string{"aabbccddee", "ababcdcdee", "abcabcdede"}[rng.IntN(3)]
	}
	c.Tree = rng.IntN(2) == 0
	return c
}

// killMachine kills a node and every other one on its machine.
func (w *world) killMachine(s *Step) {
	running := w.which((*node).running)
	victim := pick(running, s.A)
	for _, n := range running {
		if n == victim || n.machine != "" && n.machine == victim.machine {
			w.logf("%s is killed with its machine", n.name)
			n.kill()
		}
	}
}

// sharedMachine returns a problem if the replicas of a stripe are on fewer machines than they could be.
func sharedMachine(v *state.View) string {
	machineOf := map[string]string{}
	all := map[string]bool{}
	for _, m := range v.Members {
		machineOf[m.Name] = m.Machine
		all[m.Machine] = true
	}
	for p := 0; len(all) > 1 && p < len(v.Owners); p++ {
		for s := range shard.AllStripes.All() {
			owners := ownersOf(v, incarnation{stripe: s}, uint32(p))
			used := map[string]bool{}
			for _, o := range owners {
				used[machineOf[o.Name]] = true
			}
			if len(used) < min(len(owners), len(all)) {
				return fmt.Sprintf("stripe %d of partition %d has the owners %v, on the machines %v", s, p, owners, machineOf)
			}
		}
	}
	return ""
}
