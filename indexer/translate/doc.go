// Package translate converts the store, removal and clear events of one slot into frames. It holds the write
// path's only map from engine hash to block. Frames identify a block by its name, a run number and a position,
// so later stages never look up an engine hash. ARCHITECTURE.md defines slot, frame, run and claim.
//
// The translator decides which claims exist and assigns their names (rules N1 to N4, N8 and L1), and owners
// apply its frames unchanged. It has no knowledge of sockets, sequence numbering, engine formats or the tree,
// so it can be tested and benchmarked alone.
//
// # Request path
//
// For each engine batch, the caller calls Begin, then Store, Remove or Clear for each event, and then End, which
// emits one frame for each affected partition. After a failover, Inherit first rebuilds the map from the owners' dumps.
//
// A plain store has only new hashes, and a plain removal is from a slot with only the device tier:
//
//	store.go   Store        selects the fast path
//	maprun.go  storeExtent  maps the hashes to positions of a run, and adds them to the frame of the run's partition
//	remove.go  Remove       erases the hashes from the map
//	ranges.go  addRange     adds their positions to the frames, as ranges
//
// The other cases are branches:
//
//	validate.go, contradiction.go  a store of known hashes, or without its parent (rule N2)
//	attach.go                      orphans
//	connector.go                   lower tiers that omit the salt or adapter
//	duplicates.go, persisted*.go   the counts of duplicate copies, and their records in the index
//	reports.go, repeats.go         stores that may only report blocks which the engine holds already
//	hybrid.go, checkpoints.go      the cache groups of hybrid models
//	adapters.go                    reloaded LoRA adapters
//	restore.go, retain.go          healing, and the comparison with an engine's or pool's whole cache
//	inherit.go, replay.go          failover
//	names.go, holes.go             the engine hashes for the dumps of an index that omits them
//	clear.go, shed.go, expire.go   clears, memory limits, and tiers that announce no removals
//
// All of them work on the map (table.go, resize.go, units.go, kernels*.go) and on the tables in runs.go, partitions.go,
// namespaces.go and orphans.go.
//
// # Concurrency
//
// A Translator and all its state belong to one goroutine, and use no locks. The translators of one goroutine
// may share a Scratch. Memory and Headroom are safe for concurrent use, so all translators of a process may share
// them.
//
// # Terms
//
//	mapped     in the map: the hash has a name and is held in at least one tier
//	orphan     a stored block whose parent is not mapped; it waits in the translator and is not in the index
//	tainted    a hash that was seen on two paths, or below such a hash; its later stores are ignored (rule N2)
//	path tag   a 16-bit checksum of the namespace and the engine hashes from the root to a block
//	namespace  the LoRA name and cache salt, which seed the local hashes
//	unit       the storage for four consecutive positions of a run
//	name       a run number and a position; live while some tier holds the block, and dead afterwards
//	shed       to drop blocks that the engine still holds, because of a memory limit
//	heir       a translator that continues a slot after a failover
//	loose      an inherited block whose path tag is unknown
//	copy       one of the engine's physical duplicates of a block; not a replica
//	record     a count of copies that is stored in the index, so that it survives a failover
//	group      a cache group of a hybrid model besides the indexed one; see Group
//	streak     the number of consecutive blocks that a group holds up to some block
//	checkpoint a block at which every group holds its whole window, so that the engine can resume there
//
// Bit layouts list fields from the low bits up, with their widths. DESIGN.md describes the memory layout, the
// exceptions to the rules, and the trade-offs.
package translate
