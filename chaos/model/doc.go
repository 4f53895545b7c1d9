// Package model is the test oracle for scores. It receives the events that engines sent and computes the
// correct result of a query. It shares no code with ingest or the index, not even the hash of a block's
// tokens.
//
// One Model is one index group. A holder is any key that identifies one cache, such as a slot or an instance
// and rank. When an incarnation ends, the caller calls Remove and may then reuse the holder.
//
// # Definitions
//
//   - A claim is one (holder, tier, engine hash). A removal ends exactly that claim, however often it was
//     stored. With CountCopies, it ends after as many removals as stores.
//   - An engine hash identifies a path: its parent's path and the block's own local hash. The store that
//     created the claim fixes the path.
//   - A holder holds a block of a query in a tier if at least one live claim of that tier has the path up to
//     that block.
//   - held is the number of leading blocks of a query that a holder holds. An exact index returns held.
//   - reachable is the number of leading blocks that were each stored below a reachable parent and have not
//     been detached since. A removal detaches all descendants of a block. An index that does not repair holes
//     may return any score from reachable to held. A score above held is always wrong.
//   - In a tier walk, each tier continues where the previous one ended.
//
// # Blocks that are not credited
//
//   - An orphan is a block stored below a hash that the holder does not have. Orphans wait without limit,
//     and are attached when the parent appears.
//   - A contradiction is a store that gives a hash a different path of engine hashes, contains a hash twice
//     or as its own parent, or gives an orphan a different parent. The whole store is rejected. Its hashes,
//     and everything stored below them, are tainted until the holder is removed. Earlier claims remain and
//     can still be removed.
//
// # Limits
//
// A Model never frees a path, so it is suitable only for tests. It is not safe for concurrent use.
package model
