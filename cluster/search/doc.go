// Package search reads any partition of the distributed index from any node. It selects owners,
// merges their responses, and reports whether the result is partial or stale.
//
// HTTP and prompt hashing belong to package server, the blocks to package indexer, and ownership
// decisions to the Raft log. This package reaches the log, the links and the state of
// the replicas through Deps. ARCHITECTURE.md defines slot, stripe and the other terms, and
// docs/design/rules.md the cited rules.
//
// # Path of a read
//
// A request (Searcher.Begin to Searcher.Completeness) consists of reads, each for one group and
// partition. The local trees serve the stripes of which this node is a ready owner. The remaining
// stripes are scattered to a small set of owners that covers them. One owner suffices unless the
// partition is striped. Local and remote reads take the same steps:
//
//	view before    does the log list this process's boot ID as a ready owner?     (Q4)
//	mark           record the sync state of the local replicas
//	trees          read them
//	unreadable     find live slots whose replica was out of sync since the mark   (Q5)
//	view after     is this process still a ready owner?
//	lease          is the view that was used recent enough?                       (Q3)
//
// The order matters. The process may be paused between any two steps, so every condition that
// validates a response is checked after the trees are read.
//
// The files, in the order of a read:
//
//	searcher.go           start a read, and serve the local stripes
//	topfollow.go          take other owners' responses from their tops, where those have them
//	remote.go             wait for the other owners, hedge and retry
//	scatter.go            choose each owner (with plan.go and peers.go), and send it the prompt or its head
//	serve.go, search.go   take the steps above at an owner
//	topsource.go          keep that owner's top, and send its changes along (with topwire.go)
//	merge.go              combine the responses
//	completeness.go       record and describe what is missing or stale (with lease.go and pauses.go)
//
// A query's scores are one read (Searcher.ScoreSets): each owner applies the group's traits and the
// selection, so this node only merges. An owner's top (top.go, rule Q8) holds such responses for
// popular prefixes, without the selection.
//
// Slots that one owner cannot read are requested from another (Q7). Completeness.Missing lists
// what no owner could supply. It also lists ranks that were catching up after reassignment at the
// pin (see below) or have been reassigned since (catalog.Holder.Whole).
//
// # Slots and incarnations
//
// A result is pinned to the map index of its "view before"; a merged result to the lowest such
// index. The caller may resolve slots to workers with any view at or above the pin. An incarnation
// in that view that began at or before the pin also held its slot at the pin, because a slot has one
// incarnation at a time and an incarnation's ID is the log index at which it began. An incarnation
// that began later is not credited. A node that is behind or ahead therefore never credits one
// worker with another's blocks.
//
// The two ends of a remote read wait only for the log entries that can change its result (horizon).
// The steps of a handover are not among them, so either end may be alone in marking a slow one.
//
// An owner of all stripes does not filter scores by its live slots. Slots that are not live in the
// later view are not credited anyway.
//
// # Sets
//
// Scores stay an indexer.Sets from the trees to the caller, and the wire has the most common score as
// a bitmap. Stripes, unreadable slots and ranks that are catching up are masks. Those that follow
// from the view are derived once for each change (slots.go), and the owner keeps its own.
//
// # Lease
//
// Every TServe/4, the node requests a read index from the leader and waits until it has applied that
// index. The lease then holds until TServe after the request was sent. While it holds, the node knows
// every shard map change and registration that was committed more than TServe ago. A proof covers
// the node's view at that time and all later views; a read under an older view needs an earlier
// proof. The lease uses the local monotonic clock.
//
// Without a lease, responses are marked stale with the age of the shard map, or are refused
// (Config.StaleReads). Both ends of a remote read need a lease: the owner to confirm its ownership,
// and the requester to resolve slots. DumpSlot is a diagnostic and ignores the lease.
//
// A process that was paused for more than 0.6 TServe has no lease for a further TServe/20, so that
// ingest can read the events that queued up. Without this delay, a sole voter would confirm its
// shard map immediately.
//
// # Concurrency
//
// Search is safe for concurrent use. Each querying goroutine uses its own Searcher, which needs no
// locks. Plans, lease proofs and pauses are immutable values behind atomic pointers. Separate mutexes
// guard the RPC count, the pacer's samples, each peer's latency and each top's popular prefixes;
// they are never nested.
//
// A remote match is served on the goroutine that receives it, because waking another goroutine
// costs more than the match. It goes to the regular handler only if this node must wait for the
// requester's map index.
package search
