package adoption

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/cluster/internal/transfer"
	"github.com/kvcluster/kvcluster/cluster/replication/wire"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/cluster/stream"
	"github.com/kvcluster/kvcluster/shard"
)

// chosenReplica is the replica from which a partition continues.
type chosenReplica struct {
	node     string
	position wire.AppliedPosition
}

// choose selects the replica with the highest applied position for each partition. It ignores whether the
// owner is ready: a replica reports a position only if it is complete up to it, and no owner is ready
// after a restart of the whole cluster.
func (a *Adopter) choose(v *state.View, reports map[string]ownerReport, stripe shard.StripeSet, reachable, mayReturn func(name string) bool) ([]chosenReplica, error) {
	out := make([]chosenReplica, len(v.Owners))
	uptime := time.Since(a.began)
	for p := 0; uptime < absentWait && p < len(v.Owners); p++ {
		if missing(v.Owners[p], stripe, reports, func(string) bool { return true }) {
			return nil, fmt.Errorf("%w: partition %d", errAbsent, p)
		}
	}
	names := slices.Sorted(maps.Keys(reports))
	slices.SortStableFunc(names, func(x, y string) int { // the first wins a tie
		return cmp.Compare(a.dumpCost(v, x), a.dumpCost(v, y))
	})
	for _, name := range names {
		for _, x := range reports[name].replicas {
			b := &out[x.Partition]
			order := cmp.Or(cmp.Compare(x.AssignmentEpoch, b.position.AssignmentEpoch), cmp.Compare(x.Sequence, b.position.Sequence))
			if order == 0 && transfer.Repeats(x.Sequence) { // only its own node's cursor will cover it
				order = cmp.Compare(reports[name].cursor.Sequence, reports[b.node].cursor.Sequence)
			}
			if b.node == "" || order > 0 {
				*b = chosenReplica{name, x}
			}
		}
	}
	for p := range out {
		if out[p].node != "" {
			continue
		}
		if missing(v.Owners[p], stripe, reports, reachable) { // a live owner that has not responded may only be slow
			return nil, fmt.Errorf("%w: partition %d", errAbsent, p)
		}
		if stopped := absentOwners(v.Owners[p], stripe, reports, mayReturn); len(stopped) > 0 {
			return nil, stoppedError{p, stopped}
		}
		if missing(v.Owners[p], stripe, reports, func(string) bool { return uptime < lostWait }) {
			return nil, fmt.Errorf("%w: partition %d", errAbsent, p)
		}
		return nil, fmt.Errorf("no in-sync replica of partition %d is reachable", p)
	}
	return out, nil
}

// dumpCost ranks the sources of a dump. This node needs no RPC, and a quarantined one is slow.
func (a *Adopter) dumpCost(v *state.View, name string) int {
	switch x, _ := v.Member(name); {
	case name == a.self:
		return 0
	case x.Quarantine.IsZero():
		return 1
	}
	return 2
}

// missing reports whether an owner of the stripe is expected to report and has not.
func missing(owners []state.Owner, stripe shard.StripeSet, reports map[string]ownerReport, expected func(name string) bool) bool {
	return len(absentOwners(owners, stripe, reports, expected)) > 0
}

// absentOwners names those owners.
func absentOwners(owners []state.Owner, stripe shard.StripeSet, reports map[string]ownerReport, expected func(name string) bool) (names []string) {
	for _, o := range owners {
		_, reported := reports[o.Name]
		if !reported && o.Stripes()&stripe != 0 && expected(o.Name) {
			names = append(names, o.Name)
		}
	}
	return names
}

// matching returns each node's replicas that equal the chosen ones. It lists every fenced node, even one
// without such a replica.
func matching(reports map[string]ownerReport, chosen []chosenReplica) map[string][]wire.AppliedPosition {
	have := map[string][]wire.AppliedPosition{}
	for name, r := range reports {
		have[name] = slices.DeleteFunc(slices.Clone(r.replicas), func(x wire.AppliedPosition) bool {
			b := chosen[x.Partition].position
			mayDiffer := transfer.Repeats(x.Sequence) && !r.final && name != chosen[x.Partition].node
			return x.AssignmentEpoch != b.AssignmentEpoch || x.Sequence != b.Sequence || mayDiffer
		})
	}
	return have
}

// coverage says how far the chosen replicas are known to be complete. The replay begins at the lowest cursor.
type coverage struct {
	upTo    []uint64        // sequences, by partition
	cursors []stream.Cursor // without the outdated ones
	lowest  stream.Cursor   // zero if there are none
}

// coverageOf applies each node's cursor to its matching replicas. They equal the chosen ones (rule I2), so the
// cursor also holds for those.
//
// A cursor is outdated if later ones cover every partition. A former owner or a node that has loaded a snapshot
// may have one that is older than the engine's replay buffer.
func coverageOf(incarnation uint64, reports map[string]ownerReport, have map[string][]wire.AppliedPosition, chosen []chosenReplica) coverage {
	out := coverage{upTo: make([]uint64, len(chosen))}
	for name, equal := range have {
		if c := reports[name].cursor; c.Incarnation == incarnation {
			for _, x := range equal {
				out.upTo[x.Partition] = max(out.upTo[x.Partition], c.Sequence)
			}
		}
	}
	needed := slices.Min(out.upTo)
	for name, equal := range have {
		r := reports[name].cursor
		c := stream.Cursor{
			Group:           r.Group,
			Slot:            r.Slot,
			Incarnation:     r.Incarnation,
			AssignmentEpoch: r.AssignmentEpoch,
			Sequence:        r.Sequence,
			Digest:          r.Digest,
		}
		// After an unsound cursor, replicas at the same position may differ, so it is never outdated for them.
		outdated := c.Sequence < needed && (len(equal) == 0 || !c.Unsound())
		if c.Incarnation != incarnation || outdated {
			continue
		}
		if len(out.cursors) == 0 || c.Sequence < out.lowest.Sequence {
			out.lowest = c
		}
		out.cursors = append(out.cursors, c)
	}
	for p, b := range chosen {
		out.upTo[p] = max(out.upTo[p], b.position.Sequence)
	}
	return out
}

// common returns a cursor that holds for all chosen replicas, if there is one. An unsound cursor takes precedence,
// so that no owner's is replaced by a sound one.
func (c *coverage) common() (_ stream.Cursor, ok bool) {
	if i := slices.IndexFunc(c.cursors, stream.Cursor.Unsound); i >= 0 {
		return c.cursors[i], true
	}
	return c.lowest, len(c.cursors) > 0 && slices.Min(c.upTo) >= c.lowest.Sequence
}

// awaitsOwner returns errAbsent if a partition falls short of the lowest cursor while one of its owners is
// reachable and has not reported. That owner may have the cursor that saves the slot (rule T1).
func (c *coverage) awaitsOwner(v *state.View, reports map[string]ownerReport, stripe shard.StripeSet, reachable func(name string) bool) error {
	for p, upTo := range c.upTo {
		if upTo < c.lowest.Sequence && missing(v.Owners[p], stripe, reports, reachable) {
			return fmt.Errorf("%w: no cursor covers partition %d", errAbsent, p)
		}
	}
	return nil
}
