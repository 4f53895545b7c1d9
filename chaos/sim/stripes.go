package sim

import (
	"context"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/shard"
)

// ownersOf returns the owners of an incarnation's stripe in a partition.
func ownersOf(v *state.View, l incarnation, p uint32) []state.Owner {
	return slices.DeleteFunc(slices.Clone(v.Owners[p]), func(o state.Owner) bool { return !o.Stripes().Has(l.stripe) })
}

// receives reports whether a node is an owner or a target of an incarnation's stripe in a partition.
func (n *node) receives(v *state.View, l incarnation, p uint32) bool {
	return v.Received(p, n.name).Has(l.stripe)
}

// stripeFrom lets the planner stripe the small partitions of a schedule.
func (w *world) stripeFrom() uint64 {
	if w.cfg.Stripes {
		return 2
	}
	return 0
}

// weighEvery returns the interval of partition weighing. With striping it is scaled like the timeouts.
func (w *world) weighEvery() time.Duration {
	if w.cfg.Stripes {
		return 500 * time.Millisecond
	}
	return 0
}

// widen moves random stripes of a partition from one of their owners to another node.
func (w *world) widen(s *Step) {
	w.moveStripes(s, func(from, to shard.StripeSet) shard.StripeSet { return from &^ to & shard.StripeSet(w.rng.Uint64()) })
}

// narrow moves all stripes of an owner that another node lacks to that node.
func (w *world) narrow(s *Step) {
	w.moveStripes(s, func(from, to shard.StripeSet) shard.StripeSet { return from &^ to })
}

func (w *world) moveStripes(s *Step, choose func(from, to shard.StripeSet) shard.StripeSet) {
	at, v := pick(w.up(), s.A), w.view()
	if at == nil || v == nil {
		return
	}
	var moves []state.Move
	for p, owners := range v.Owners {
		if len(owners) == 0 || w.rng.IntN(2) == 0 {
			continue
		}
		from, to := owners[w.rng.IntN(len(owners))], v.Members[w.rng.IntN(len(v.Members))].Name
		if stripes := choose(from.Stripes(), v.Owned(uint32(p), to)); stripes != 0 {
			moves = append(moves, state.Move{Partition: uint32(p), To: to, Drop: from.Name, Except: ^stripes})
		}
	}
	if len(moves) == 0 {
		return
	}
	w.logf("stripes move, asked at %s: %+v", at.name, moves)
	w.background(5*time.Second, at, func(ctx context.Context, p *process) error {
		return w.propose(ctx, p, state.Command{Begin: &state.Begin{Moves: moves}})
	}, func(err error) { w.logf("move of stripes: %v", err) })
}

var missingStripe = regexp.MustCompile(`^partition \d+ stripe \d+ \(instances ([^)]*)\)`)

// excuses reports whether a partial response allows an engine's score to be too low. A missing
// stripe excuses only the workers that it names.
func (a *response) excuses(instance string) bool {
	return len(a.Missing) == 0 || slices.ContainsFunc(a.Missing, func(missing string) bool {
		named := missingStripe.FindStringSubmatch(missing)
		return named == nil || slices.Contains(strings.Split(named[1], ", "), instance)
	})
}
