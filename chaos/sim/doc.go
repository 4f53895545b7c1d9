// Package sim runs a whole cluster in virtual time, inside one testing/synctest bubble. Each node is a
// production cluster/member.Member, and everything outside it is an in-memory fake:
//
//	links, engine sockets   transport/transporttest
//	Raft                    a transport in which each direction can be cut; like raftlog.Wire,
//	                        it delivers only to the intended server ID
//	disk                    cluster/disk/disktest: synced data survives a kill; it also holds the
//	                        index snapshots, which some steps damage
//	gossip                  a fake that reports an unreachable node dead after a delay
//	memory                  a budget for each process, against which its blocks count (memlimit.go)
//	index                   indexer/tree in half of each family's schedules, and otherwise
//	                        indexer/reference; about half add latency, which differs between lanes (slow.go)
//
// A schedule is a list of steps generated from a seed: joins, leaves, kills, pauses, network partitions,
// lossy links, layout changes, stripe moves, a node that reaches no engine, engine restarts and lost batches.
// Some steps kill or stop all nodes at once and restart them in any order (cold.go). The cluster must then
// recover from the Raft log, the snapshots and the engines' replay, and an engine may have restarted meanwhile.
// Throughout a schedule, engines publish and clients query random nodes.
//
// A step selects its node or engine by an index that is resolved when it runs, so any subsequence of a
// schedule is a valid schedule. Schedule draws from all kinds of steps. Churn, Moves, Rebalance, Striping,
// Failovers, Handovers and Pauses (schedule.go) draw from a few, to make rare interleavings frequent.
// So does Tops (tops.go), whose clients are busy enough for nodes to follow tops.
//
// Nodes have one to three lanes and one or two event loops. In a quarter of the schedules two nodes share each
// machine, and may die with it (hardware.go).
//
// In some schedules, links to a starting node open up to 4 s after gossip and Raft reach it.
//
// The schedules of bandwidth.go limit each node's network card, which events, replays, links and Raft share.
// Gossip does not use it. Those of badnode.go keep nodes slow, hang disks, add distance, and slew and step clocks.
//
// Those of upgrade.go take a cluster from the lowest protocol to the latest node by node, with rollbacks.
// The old release is today's member, held at the lowest protocol.
//
// One kind of engine holds duplicate copies of a block (duplicates.go). In some schedules engines
// offload to the host and the disk (offload.go), and one has a sliding window (hybrid.go).
//
// In half of the schedules of Schedule and Churn, workers of further models come and go, and most of them push
// their events (guests.go). Such a schedule ends with the loss of a node that has a pushed stream.
//
// # Concurrency
//
// One goroutine, the driver, runs the steps, publishes for the engines and inspects the nodes. It inspects
// them only while all other goroutines are blocked (world.tick). Queries and operator commands run in
// their own goroutines. Struct fields belong to the driver unless they are immutable, atomic, nested in a
// mu struct or documented otherwise.
//
// # Checks
//
// The checks of incarnations, quarantines and moves see every committed shard map. The driver applies the entries
// from the nodes' Raft logs to a state machine of its own (committed.go).
//
//   - Envelope: every score is at least what the engine held continuously since its last acknowledged
//     state, and at most what it held at any time since then (promises 1, 2). A partial response may be
//     lower, but a missing stripe excuses only the workers that it names. A stale response is not checked.
//     For a response that has used tops, the acknowledged state is that of 125 ms earlier (tops.go).
//   - Frames: every index receives a replica's batches once, in order and in one frame each. It receives
//     no frame from an ingest node whose successor has written, and it rejects none (watched.go).
//     A writer's mark passes only when its frames are applied.
//   - Timeliness: if pauses are the only faults, all other owners have a batch within 150 ms (ingest.go),
//     unless its stream is being handed over, or most of its ingest node's peers were paused.
//     If replicas only move, no response is partial.
//   - Maintenance: a node marks its responses once it has seen a handover pause a stream for 250 ms.
//     In a rolling restart no unmarked response is older, and a ready node has no other mark (maintenance.go).
//   - Incarnations: each one that ends has a cause; see below.
//   - Shard map: it is linearizable. Reads, commands and every node's shard map are compared with the order
//     of the Raft log (ledger.go). A read is a ReadIndex request, or the shard map age that a node reports
//     while it holds a lease.
//   - Parity: after all faults have ended, every owner holds exactly the model's blocks, no other node
//     holds any, and every node's responses match.
//   - Liveness: after all faults have ended, all layout changes finish, all replicas are readable, every
//     stream is ingested, all nodes have the same members and view, and every process stops on request.
//   - Machines: after all faults have ended, the replicas of each stripe are on as many machines as possible.
//   - Headroom: while the caches keep their size, no node exceeds its budget (rule R4; budgets.go). Only the
//     blocks of a partition that was placed while no owner served it do not count.
//   - Doubts: an idle engine whose blocks were lost or dropped stays in doubt, also across an upgrade. At the end only the
//     doubts of losses are left, and those end when the engines clear their caches (doubts.go).
//   - Aftermath: once the cluster has converged and rested, the leader changes and a node joins. That node, and a
//     leader that has restarted, have their share of the streams and replicas within 3 s (aftermath.go).
//   - Remains: at the end, no mark, refusal or warning is left, and no table of a node names a member, worker or
//     model that is gone (remains.go). keptOnPurpose lists the exceptions.
//   - Catch-up: once limited cards suffice, every stream becomes current and responses unmarked, while the
//     engines keep publishing (bandwidth.go).
//   - Pressure: only a minority is quarantined, and every member returns. Clocks and distance cause no backlog.
//   - Hygiene: the steps account for all elections, members end with equal numbers of partitions, and a
//     fault explains every logged error (hygiene.go). A leaked goroutine or a panic fails the test,
//     because the bubble waits for all goroutines.
//   - Coverage: across the schedules of a run, every kind of fault occurred, responses were checked during
//     writes, some were marked, replicas and streams moved, incarnations survived a full outage,
//     damaged snapshots were rejected, and resyncs waited at the gate.
//
// # Causes that end an incarnation
//
// The schedule supplies the causes (causes.go). A reconnection, a handover or a failover alone is not one.
//
//   - An engine restart or a new registration ends one. A restart expires once a later batch is acknowledged.
//   - A lost batch ends any incarnation that has not been acknowledged beyond it.
//   - A failover ends one if the incarnation had no cursor yet, or if a fault affected the engine, the
//     new ingest node or all owners of a partition later than 3 s before the last acknowledged batch.
//     Its replacement may end too, if a fault affects the engine or the ingest node before its first acknowledged batch.
//
// # Memory limit
//
// Some schedules give the nodes unequal budgets that the caches outgrow, and some limit every second index.
// Only the blocks of replicas count; the memory of translators, queries and transfers is not simulated.
//
// Ingest nodes drop blocks when a node exceeds a limit, and do not report which. From the first such
// excess on, scores therefore have only an upper bound. At the end the limit is lifted. The owners of each
// partition must then hold the same blocks, and none that the engine lacks. The engines restart, and the
// usual final checks follow. Schedules without a limit check the lower bound throughout.
//
// # Acknowledged states
//
// Some batches carry a marker block for each partition. The state after such a batch is acknowledged when,
// at one instant in which nothing runs, every running node meets both conditions:
//
//   - It holds the marker of every partition that it owns or is a target of, or it has been cut off from
//     the ingest node for longer than a session lasts. The latter is no excuse during a released handover.
//   - It knows the slot's incarnation, or its shard map has been outdated for longer than a lease. Such a
//     node needs no markers for partitions whose frames it no longer receives.
//
// This detects a node that keeps serving after it was cut off. An unreadable replica alone excuses
// nothing: the message that puts it in sync may be in flight, and later frames must then be awaited.
//
// After an incarnation's first acknowledged state, the simulation also trusts the ingest node. A batch
// that the node reports as acknowledged counts as such, regardless of the markers.
//
// An incarnation that began without its replay lacks older batches, and ends once the engine responds. Nothing is
// acknowledged in a new one until it has outlasted that: 4 s after a fault between the engine and its ingest node, and
// 0.3 s after its first markers if it replaces another or begins with a dump.
//
// An incarnation's claims end with it, so the lower bound is zero until the next acknowledged state. Until
// then the upper bound covers everything since the engine started, because queries can see the replay
// that builds the new incarnation.
//
// MUTANTS.md lists the rules of the data path and the tests that detect the removal of each.
//
// # Allowances
//
// Each of these follows from a documented rule, and from a fact of the simulated world:
//
//   - Elections are excused, up to Raft's own rate, while every quorum needs a node whose card is slow or has no break.
//   - At a distance, a handover's round trips exceed 0.2 s, so it may mark responses for about a second (promise 9).
//   - A quarantine may follow a fault by two rounds of health checks, their ticks and the delay of their messages.
//     The final checks wait for its end, which takes longer after a relapse than they allow otherwise.
//   - The pause of a guest's stream marks only the guest's model.
//   - The loss of a last replica marks responses until the ingest nodes give up their sessions with its owner.
//
// # Exclusions
//
// The simulation avoids situations that are known to lower scores or to need an operator, so that every
// failure is a bug:
//
//   - Engines evict leaves first once a stream has been reassigned (see Config.Holes), and no block
//     is stored before its parent.
//   - After a restart in place, an engine's first visible batch never has exactly the sequence number
//     that the previous run would have used next.
//   - A node's clock does not step while it has an RPC in flight, which may time a round trip.
//   - A member leaves only if another running member stays.
//
// # Repeating a run
//
// In the build of chaos/internal/replay, a seed and a run number determine everything. A failure then prints
// the command that repeats it, and its fewest steps (repeat_test.go). In a plain build the seed determines
// only the schedule. CONTRIBUTING.md has the commands.
package sim
