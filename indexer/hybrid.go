package indexer

// Reserved anchors. A query with anchor 0 never reaches their trees.
const (
	// HybridAnchor is the root of the blocks of hybrid models, which have sliding-window or
	// Mamba cache groups. Device and Host cover the full-attention group. The two lowest tiers
	// mark checkpoints: blocks at which all other groups have the state needed to resume.
	HybridAnchor uint64 = 1<<64 - 1
	// LedgerAnchor is the root of records that a translator keeps for its successor, such as
	// copy counts. They are replicated, dumped and restored like blocks.
	LedgerAnchor uint64 = 1<<64 - 2
)

// The tiers that mark checkpoints below HybridAnchor.
const (
	DeviceCheckpoint = Disk
	HostCheckpoint   = External
)

// Resumable returns what a hybrid model can reuse of a path below HybridAnchor: the device
// hit ends at the last device checkpoint of the device prefix, and the host continues it to
// its own last checkpoint.
func Resumable(states []BlockState) (p Prefix) {
	p.Device = lastCheckpoint(states, 0, Device, DeviceCheckpoint)
	p.Length = lastCheckpoint(states, p.Device, Host, HostCheckpoint)
	p.Host = p.Length - p.Device
	return p
}

// lastCheckpoint returns the end of the last checkpoint that a tier reaches from a position, or that position.
func lastCheckpoint(states []BlockState, from uint32, tier, checkpoint Tier) uint32 {
	end := from
	for i := from; int(i) < len(states) && states[i].Tiers.Has(tier); i++ {
		if states[i].Tiers.Has(checkpoint) {
			end = i + 1
		}
	}
	return end
}

// BlockTiers returns the tiers that hold the extent's blocks. It is empty for ledger
// records and leaves out checkpoint marks.
func (s *Extent) BlockTiers() TierMask {
	switch s.Anchor {
	case LedgerAnchor:
		return 0
	case HybridAnchor:
		return s.Tiers &^ (DeviceCheckpoint.Mask() | HostCheckpoint.Mask())
	}
	return s.Tiers
}
