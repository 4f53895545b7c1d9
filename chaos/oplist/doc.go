// Package oplist builds the common op list, a fixed list of index operations derived from a trace. The list
// has a checksum and known query results, so that different indexes can be measured on identical work and
// checked for identical results.
//
// Request l of the trace is repeated for Copies (D) disjoint copies of the trace. Request index i = l*D + s
// goes to worker i mod W, or with Sticky to the worker of its session and copy.
// Each trace ID stands for four blocks. For every request, the list has a query for
// all its blocks, a store of those that are not in the worker's cache, and a removal of those that the cache
// of Capacity (CAP) blocks evicts. A content hash is splitmix64 of the block number, and an engine hash is
// splitmix64 of the content hash, so the list needs no tokens.
//
// The list is built once and then only read: iterating allocates nothing and
// computes nothing, so that its cost does not enter a benchmark of an index.
//
//	contents  [c c c c c c ...]  u64, the prompts of all requests, one after another
//	keys      [k k k k k k ...]  u64, engine hashes of the same blocks
//	evicted   [k k k ...]        u64, engine hashes in order of eviction
//	ops       {offset, length, request, kind|parent|worker}, 16 bytes each
//
// A query is a range of contents. A store is a suffix of that range in both contents and keys, and its
// parent is the preceding key. A removal is a range of evicted. The largest published list (12.2 million
// block operations) takes about 100 MiB.
//
// The package does not run an index. Expected computes the results from a simple set model that is
// independent of every index design.
package oplist
