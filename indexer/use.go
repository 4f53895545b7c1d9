package indexer

import "context"

// Use names the last block that a query matched in one slot.
type Use struct {
	Group  GroupID
	Slot   Slot
	Engine uint64 // the slot's engine hash of that block
}

// UseSampler tells which blocks queries match, so that a node that lacks memory can keep them.
type UseSampler interface {
	// NextUses waits for a Match that finds blocks, and returns the uses of a few slots with the highest score.
	// Concurrent writes can make the result incomplete or wrong, so it is only a hint. Calls must not overlap.
	NextUses(ctx context.Context) ([]Use, error)
}
