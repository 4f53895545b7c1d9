package catalog

import "fmt"

// Condition describes whether the stream of a rank is known to be behind its engine.
type Condition uint8

// The conditions. Their numbers are stored in the Raft log.
const (
	Current      Condition = iota
	Replaying              // history is being replayed, or will be
	Gap                    // missed batches are being fetched
	Disconnected           // the connection to the engine is lost
	Paused                 // by an operator
	Dead                   // disconnected for too long: its blocks are kept and not credited
	Untracked              // current, but a hit also depends on a cache group that is not indexed
	Unindexed              // current, but no cache group has the registered block size, so it never scores
)

// Follows reports whether the stream is current, however much of its engine's cache is indexed.
func (s Condition) Follows() bool { return s == Current || s == Untracked || s == Unindexed }

// String describes the condition for a response.
func (s Condition) String() string {
	switch s {
	case Current:
		return "its stream is current"
	case Replaying:
		return "its engine's history is being replayed"
	case Gap:
		return "missed batches are being fetched from its engine"
	case Disconnected:
		return "the connection to its engine is lost"
	case Paused:
		return "its stream is paused"
	case Dead:
		return "its engine is unreachable, so its blocks are not credited"
	case Untracked:
		return "a cache group of its model is not tracked, so its score can be too high"
	case Unindexed:
		return "its model's full-attention layers lack the registered block size, so its score is 0; kvcluster workers names the size to register"
	}
	return fmt.Sprintf("condition %d", uint8(s))
}

// SetCondition records the condition of an incarnation. It does nothing for another one.
func (c *Catalog) SetCondition(index uint64, worker string, rank uint32, incarnation uint64, s Condition) error {
	w := c.workers[worker]
	if w == nil || w.ranks[rank] == nil {
		return fmt.Errorf("%w: instance %s dp_rank %d", ErrNotFound, worker, rank)
	}
	if r := w.ranks[rank]; r.Incarnation == incarnation && r.Condition != s {
		c.changedWorker(index, worker)
		r.Condition, r.ConditionSince = s, index
	}
	return nil
}

// ExpectReplay marks an incarnation that began at index as Replaying if its engine can replay.
// Every view that has the incarnation then has the mark before any of its history.
func (c *Catalog) ExpectReplay(index uint64, worker string, rank uint32) {
	if w := c.workers[worker]; w != nil && w.ranks[rank] != nil && w.ranks[rank].Incarnation == index {
		r := w.ranks[rank]
		if r.Condition, r.ConditionSince = Current, 0; r.ReplayEndpoint != "" {
			r.Condition, r.ConditionSince = Replaying, index
		}
		c.changedWorker(index, worker)
	}
}

// Joining reports whether the incarnation in a slot has yet to be current for the first time. It is neither
// credited nor named as missing, or one new worker would mark every response under a shared prefix.
// An incarnation that went through a failover is not joining: its blocks have been credited before.
func (v *View) Joining(group, slot uint32) bool {
	g, ok := v.GroupByID(group)
	return ok && g.Joining(slot)
}
