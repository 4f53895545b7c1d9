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
// For each engine batch, the caller calls Begin, then Store, Remove or Clear for each event, and then End.
// Store resolves the parent, checks the event against rule N2, maps the new hashes to positions of a run, and
// appends an operation to the frame of the run's partition. Remove looks up the hashes and appends ranges of
// positions. End emits one frame per affected partition. After a failover, Inherit first rebuilds the map from
// the owners' dumps.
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
//	orphan     a stored block whose parent is not mapped; it waits in a pool and is not in the index
//	tainted    a hash that was seen on two paths, or below such a hash; its later stores are ignored (rule N2)
//	path tag   a 16-bit checksum of the namespace and the engine hashes from the root to a block
//	namespace  the LoRA name and cache salt, which seed the local hashes
//	unit       the storage for four consecutive positions of a run
//	heir       a translator that continues a slot after a failover
//	loose      an inherited block whose path tag is unknown
//	copy       one of the engine's physical duplicates of a block; not a replica
//
// Bit layouts list fields from the low bits up, with their widths. DESIGN.md describes the memory layout, the
// exceptions to the rules, and the trade-offs.
package translate
