// Package member assembles a cluster member: the Raft log, control, links, owner, fanout, search, and
// the cluster.Node that runs ingest. The caller supplies sockets, stores and gossip. cmd/internal/node
// passes real ones and the simulation passes in-memory fakes, so both run the same code.
//
//	gossip, disk (supplied)
//	link.Hub ---- incoming ---> owner ----> index
//	         <--- outgoing ---- fanout <--- ingest (cluster.Node)
//	         ---- RPCs -------> control (log), owner (dumps), fanout (resync), search (reads), node (streams)
//
// # Startup
//
//  1. Load the index snapshot, if there is one.
//  2. Listen on the link port, open the Raft log and start control.
//  3. Wait until the leader admits this process. It ingests and serves nothing before then.
//  4. Restore the loaded replicas that the log still knows. They start out of sync.
//  5. Start search and ingest, and call the caller's serve function.
//
// # Shutdown
//
// The node reports itself not ready, and hands over its leadership and streams. It then stops ingest,
// leaves gossip, writes a final snapshot, and stops fanout, owner, search, control, log and links.
// A member that is removed from the cluster stops with control.ErrRemoved.
//
// # Restarts (rule T7)
//
// A restarted process gets a new assignment epoch for each of its streams, so its slots fail over like
// those of a dead node. All members report their replicas and applied positions, including those from
// snapshots. The replicas with the highest position are adopted, and the others are resynced from them.
// Slots that other nodes ingest are resynced by the job that makes this node a ready owner again.
//
// When the whole cluster restarts, the first node waits briefly for the others (absentWait, lostWait).
// One of them may have a higher position or the only replica of a partition.
//
// RPCs about replicas block until step 4 is done (afterRestore), so that the node never wrongly reports
// having none. An adoption immediately sends its cursor to the owners, so that all of
// them have a cursor if there is another restart.
//
// # Sizes
//
// Partition sizes are collected from all members on demand and cached (sizes.go). The leader uses them
// for placement, and status output shows them. An unresponsive member does not block planning. Its
// partitions get the sizes that other owners report, or their previous sizes.
//
// # Stalls
//
// A watchdog polls the step counters of the lanes and loops. While one has work and takes no step, the
// node's replicas are unreadable, its link sessions are suspended and it abstains from elections
// (stall.go). The leader then treats it like an unresponsive member.
//
// # Concurrency
//
// Run creates the components, and runs each on its own goroutine (group.go). Member has no global lock.
// Its shared state is atomic or lives in small structs with their own mutex.
package member
