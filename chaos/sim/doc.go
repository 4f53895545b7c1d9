// Package sim runs a whole cluster in virtual time: several nodes, each of which is a
// cluster/member.Member as it is run in production, on twins of everything that is
// outside of it, inside one testing/synctest bubble.
//
//	links, engine sockets   transport/memory
//	raft                    a transport of its own, so that each direction can be cut; like
//	                        raftlog.Wire it reaches nobody but the server that is meant
//	disk                    cluster/disk/memory: what was synced survives a kill; also the
//	                        snapshots of a node's copies, some of which are damaged
//	gossip                  a stand-in: who cannot be reached is dead after a while
//	index                   indexer/reference, in some schedules indexer/tree; in about half
//	                        it takes time to apply and to answer (slow.go), and in some it
//	                        has a memory limit (room.go)
//
// A schedule is a list of steps that a seed decides: joins, leaves, kills, pauses, cuts,
// bad weather on the links, layout changes, stripes, restarts and losses of engines. Now and then
// all nodes are killed or stopped at once and come back in any order (cold.go): then the
// log, the snapshots and the replay of the engines are all that there is, and engines may
// have restarted unheard. Engines publish and clients ask at random nodes all the time.
// Steps name their subjects by number and take whoever has it then, so any part of a
// schedule is a schedule. Some schedules draw from all steps; the others from a few, so that
// rare meetings are frequent: Churn, Moves, Rebalance, Striping, Takeovers, Handovers and Pauses (schedule.go).
//
// In some schedules, links to a starting node open up to 4 s after gossip and Raft reach it.
//
// One kind of engine holds several copies of a block (duplicates.go). In some schedules engines
// offload to the host and the disk (offload.go), and one has a sliding window (hybrid.go).
//
// # What is judged
//
//   - Envelope: every answer lies, claim by claim, between what its engine held at all
//     times from the last acknowledged state on, and what it held at any (promises 1, 2).
//     An answer that says partial may be lower (a missing stripe excuses only the workers that it
//     names), one that says stale is under no promise.
//   - Frames: every index gets the batches of a copy once, in order and in one frame each, none of
//     a reader whose successor has written, and refuses none (watched.go).
//   - Nobody waits: where nodes only stand still, all others have a batch within 150 ms (reader.go),
//     unless its stream is being handed over.
//     Where copies only move, no answer is partial.
//   - Maintenance: a node marks its answers once it has seen a handover pause a stream for 250 ms.
//     In a rolling restart no unmarked answer is older, and a ready node has no other mark (maintenance.go).
//   - Incarnations: each one that ends has a cause; see below.
//   - One map: the shard map is linearizable. The log gives the order, so reads, commands and the
//     maps of all nodes are compared with it one by one (ledger.go). Reads are the log indexes that
//     nodes ask the leader for, and the age that a node vouches for when it answers by its own map.
//   - Parity: when all faults are over, every owner holds exactly what the model says,
//     nobody else holds anything, and every node answers so.
//   - Nothing stuck: then all changes end, all copies can be read, every source is read,
//     all nodes have the same members and the same view, and every process ends when it
//     is told to.
//   - Hygiene: elections are no more than what happened can explain, members own equally many
//     partitions in the end, and logs have no error that no fault explains (hygiene.go). A goroutine
//     that is left over, or a panic, ends the test: the bubble waits for all.
//   - Not vacuous: over all schedules of a run every kind of fault happened, answers were
//     judged under way, some were marked, changes and takeovers took place, lives went on
//     after all nodes had been down, and damaged snapshots were refused.
//
// # Causes that end an incarnation
//
// The schedule supplies them (causes.go). A reconnection, a handover or a failover alone is none.
//
//   - An engine restart or a new registration ends one. A restart expires once a later batch is acknowledged.
//   - A lost batch ends any incarnation that has not been acknowledged beyond it.
//   - A failover ends one if the incarnation had no cursor yet, or if a fault affected the engine, the
//     new ingest node or all owners of a partition later than 3 s before the last acknowledged batch.
//
// # Memory limit
//
// Readers drop blocks for an index without room, and do not say which. So from its first
// request on, an answer may be lower than what its engine holds, but still not higher. At the
// end the limit is taken away, and before the engines begin anew, and all else is judged
// as ever, the owners of each partition must hold the same blocks, and none that the engine
// does not. Schedules without a limit have the lower bound all the time.
//
// # Acknowledged
//
// Some batches carry a marker for each partition. The state after such a batch counts as
// acknowledged when, at one moment of virtual time in which nothing runs, every running
// node shows the marker for every partition that it may answer for, or is about to, or has
// been out of reach of the reader for longer than a session lives; and knows the life of
// the slot, or has missed it for longer than a map may be old. A node whose map is that
// old need not show what it gets no frames of any more. So a node that keeps on
// answering after it was cut off is found out. That a copy cannot be read does not count
// alone: what opens it may be under way, and then what comes behind that is waited for.
//
// From the first such state of a life on, a reader is also taken at its word: what it calls
// acknowledged counts as that, whatever the markers show.
//
// Nothing is acknowledged in a life whose reader says that it began late because the
// replay failed: what older batches brought is unknown then, and said to be.
//
// A life that ended ends its claims: the lower bound begins again with the next
// acknowledged state. The upper bound is that of everything since the engine began, until
// then: the new life is filled by a replay, in public.
//
// MUTANTS.md lists the rules of the data path, with the test that finds each missing.
//
// # Kept out
//
// What is known to lower scores, or needs an operator, does not happen here, so that
// everything that fails is news: engines drop leaves first wherever sources may change
// their reader (see Config.Holes), and nothing waits for a parent; an engine that restarts in
// place is never first seen with just the number that the run before would have had next; one
// member that is up stays when another one leaves.
// What a former owner still has of a life that was taken over since is tolerated.
//
// # Repeating a run
//
// Time is virtual, but the order of goroutines and raft's time-outs are not decided by
// the seed. A failing seed fails again often, not always; the schedule is printed, and
// made shorter where that keeps it failing.
package sim
