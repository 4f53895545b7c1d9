package runner

import (
	"cmp"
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

// setup is a kind of cluster.
type setup int

const (
	standard    setup = iota
	zoned             // the same, in three zones
	small             // of smallSize nodes
	smallSilent       // the same, with replay endpoints that never respond
)

// setup returns the cluster that the unit needs.
func (u unit) setup() setup {
	switch u[0].Kind {
	case "zone-outage":
		return zoned
	case "rolling-restart":
		return small
	case "rolling-restart-silent":
		return smallSilent
	}
	return standard
}

func (s setup) nodes() int {
	if s == standard || s == zoned {
		return clusterSize
	}
	return smallSize
}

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

// deal divides the units into at most k shares. They are ordered by setup, so that few shares
// need more than one cluster.
func deal(units []unit, k int) [][]unit {
	units = slices.Clone(units)
	slices.SortStableFunc(units, func(a, b unit) int { return cmp.Compare(a.setup(), b.setup()) })
	out := make([][]unit, min(k, len(units)))
	for i, u := range units {
		share := i * len(out) / len(units)
		out[share] = append(out[share], u)
	}
	return out
}

// sameSetup returns the leading units that one cluster can run.
func sameSetup(units []unit) []unit {
	if i := slices.IndexFunc(units, func(u unit) bool { return u.setup() != units[0].setup() }); i >= 0 {
		return units[:i]
	}
	return units
}

// remaining returns the units that have not begun after the first done steps.
func remaining(units []unit, done int) []unit {
	for done > 0 && len(units) > 0 {
		done, units = done-len(units[0]), units[1:]
	}
	return units
}
