// Package member assembles a cluster member: the Raft log, control, links, owner, fanout, search, and
// the local.Node that runs ingest. The caller supplies sockets, stores and gossip. cluster/node
// passes real ones and the simulation passes in-memory fakes, so both run the same code.
//
//	gossip, disk (supplied)
//	link.Hub ---- incoming ---> owner ----> index
//	         <--- outgoing ---- fanout <--- ingest (local.Node)
//	         ---- RPCs -------> control (log), owner (dumps), fanout (resync), search (reads), node (streams)
//
// Member.Run gives the order of startup, and assemble.go has its steps. The other methods of Member forward to a
// component. Each component owns its state, and has one file:
//
//	tasks.go       the goroutines, and their order at shutdown
//	health.go      readiness and broken links
//	watchdog.go    takes a stalled node out of service
//	reach.go       the engines that this node cannot reach, and the rerouting of their streams
//	report.go      the message in which a node describes itself
//	sizes.go       the members' reports, summed for the planner
//	memory.go      free memory, and dropping blocks
//	recency.go     tells ingest nodes which blocks were used
//	snapshots.go   writes the index snapshot, which restore.go loads
//	losses.go      shares event losses
//	sweep.go       frees leftover replicas
//	peerlog.go     keeps planned shutdowns out of the warnings
//
// Three components are packages in the directory internal:
//
//	peers      which nodes are alive, and RPCs to them
//	pressure   which nodes are overloaded, and the marks on responses
//	adoption   continuing a slot that another process wrote
//
// # Shutdown
//
// The node reports itself not ready, and hands over its leadership and streams. It then stops ingest,
// leaves gossip, writes a final snapshot, and stops fanout, owner, search, control, log and links.
// A member that is removed from the cluster stops with control.ErrRemoved.
//
// # Restarts (rule T7)
//
// Loaded replicas start out of sync. The node's own slots fail over like those of a dead node: the replicas with the
// highest position are adopted, and the others are resynced from them. Slots that other nodes ingest are resynced
// by the job that makes this node a ready owner again.
package member
