package indexer

// Name identifies one block of a slot: partition (16) | run (32) | position (16), from the high bits down.
//
// The slot's translator has the engine hash of every live name. If that translator is in the same process, and no other
// ever continues the slot, the index need not store engine hashes. Such an index reports names in their place.
type Name uint64

// NoName stands for a block that the slot no longer holds.
const NoName = ^Name(0)

// NameOf returns the name of a run's position. The names of consecutive positions are consecutive.
func NameOf(p PartitionID, r Run, pos uint32) Name { return Name(p)<<48 | Name(r)<<16 | Name(pos) }

// Partition returns the partition of the block.
func (n Name) Partition() PartitionID { return PartitionID(n >> 48) }

// Run returns the run of the block.
func (n Name) Run() Run { return Run(n >> 16) }
