package runner

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
)

// step is one scheduled fault. Its seed draws the targets and durations.
type step struct {
	Kind string
	Seed uint64
}

// unit is a step, or the two steps of a pair. One cluster runs it as a whole.
type unit []step

// schedule draws at least n faults, or one round if n is 0. Each round has every selected
// kind once, in random order. Selecting half of a pair selects both.
func schedule(seed uint64, n int, selected []string) ([]unit, error) {
	if len(selected) == 0 {
		selected = Kinds()
	}
	var round [][]string
	perRound := 0
	for _, name := range selected {
		if !slices.Contains(Kinds(), name) {
			return nil, fmt.Errorf("unknown kind of fault %q: choose from %s", name, strings.Join(Kinds(), ", "))
		}
		has := func(names []string) bool { return slices.Contains(names, name) }
		if slices.ContainsFunc(round, has) {
			continue
		}
		names := []string{name}
		if i := slices.IndexFunc(pairs, has); i >= 0 {
			names = pairs[i]
		}
		round, perRound = append(round, names), perRound+len(names)
	}
	if n == 0 {
		n = perRound
	}
	rng := rand.New(rand.NewPCG(seed, 0))
	var out []unit
	for n > 0 {
		for _, i := range rng.Perm(len(round)) {
			if n <= 0 {
				break
			}
			var u unit
			for _, j := range rng.Perm(len(round[i])) {
				u = append(u, step{round[i][j], rng.Uint64()})
			}
			out, n = append(out, u), n-len(u)
		}
	}
	return out, nil
}

// deal distributes the units over at most k clusters.
func deal(units []unit, k int) [][]unit {
	out := make([][]unit, min(k, len(units)))
	for i, u := range units {
		out[i%len(out)] = append(out[i%len(out)], u)
	}
	return out
}

// remaining returns the units that have not begun after the first done steps.
func remaining(units []unit, done int) []unit {
	for done > 0 && len(units) > 0 {
		done, units = done-len(units[0]), units[1:]
	}
	return units
}
