// Package control manages the cluster as a whole: the leader's duties, and joining, leaving, removal
// and command forwarding on every node.
//
//	gossip, reports --> roster --> Rights --+
//	                                        +--> plan.Next --> commands --> log (leader only)
//	log --> View ---------------------------+
//
// The leader admits the nodes that gossip discovers, maintains the set of Raft voters, assigns streams
// to ingest nodes, begins and aborts replica moves, and removes members. Other nodes forward their
// commands to it (Control.Propose, Forwarder). The state machine validates every command, so it rejects
// a wrong or outdated plan.
//
// This package does not move data (see package send) or serve reads, and does not depend on how
// gossip works.
//
// # Concurrency
//
// One goroutine, Run, performs all duties. It steps after a view, gossip or leadership change, and on
// a timer. It owns the roster and all leader state. Control.mu guards the few results that RPC
// handlers and exported methods read, and is not held during RPCs or proposals.
//
// # Health
//
//   - Gossip is only a hint. A member that is dead in gossip loses its streams immediately, and its
//     replicas after Config.Grace (plan.Dead, then plan.Gone). For Config.StartGrace after startup, a
//     node assumes that members it has not seen yet are alive.
//   - A stuck member is alive in gossip but counts as dead. The leader polls all members over the
//     links. If one does not respond, is stalled or does not apply the log for Config.StuckAfter, the
//     leader commits that with the reason. It clears the mark after an equally long recovery. If most
//     members do not respond, the leader itself is isolated: it marks no member and transfers leadership.
//   - Package roster has these rules, and those that take work from a member that stays behind. Its streams
//     then move without waiting for it (evacuation). A leader that is behind resigns first.
//   - Members also report which others they have no link to. A stream that must move goes to a member
//     that lacks the fewest links. No stream is rebalanced to or from a member that lacks any.
//   - docs/design/holds.md lists everything that can delay a move.
//
// # Membership
//
//   - A process is a member if the log lists its boot ID. A node with the wrong cluster, protocol or
//     data directory is refused, and can request the reason.
//   - A removed process is never admitted again. A new process on the same data directory may join with
//     an empty index. A removal applies to the boot IDs known when it was requested, so a member that
//     restarts before the commit stays.
//   - A node is admitted only after it has announced its link address. Otherwise an exit during startup
//     would leave a member that never appears. If an operator stops a node during its first join, the
//     join is undone (Control.Withdraw), unless the node already holds data that the cluster needs.
//   - A member that is dead for Config.RemoveAfter is removed, unless no other can replace it (evict.go).
//   - A node never bootstraps if it has data, was started with join, or sees a node with data in gossip.
//     Nodes that start together choose the bootstrap node beforehand (decision 15 in docs/design).
//
// # Voters
//
//   - The number of voters is odd and at most raftlog.MaxVoters, and they are spread over zones and machines. Of two
//     members only one votes, because with two voters the failure of either would lose the quorum.
//   - While all voters are healthy, one vote at a time moves to a zone or machine that has at least two fewer.
//   - A server is added as a non-voter. It is promoted once its commit index has reached the last index
//     that the leader had when the check began. A lagging server may know an older configuration and
//     would not vote for newer voters. For the same reason, a lagging voter does not count as alive
//     during a configuration change.
//   - A member that is gone or shutting down does not count. Its vote moves to another server, or else the
//     number of voters falls, but not below three. A leaving voter is demoted before its removal.
//     A removed voter keeps running until it is demoted, because
//     the quorum may depend on it. No change leaves the live voters without a quorum.
//
// # Leadership
//
//   - When the leader is dead in gossip, one voter asks another to start an election, because Raft alone
//     waits until a quorum has noticed. This does not depose a leader that Raft has heard from recently.
//   - A leader transfers leadership only to a voter with the last log entry, and accepts no commands
//     during the transfer.
//   - A leaving leader transfers leadership first. A leader whose disk is nearly full transfers it to a
//     voter with free space, if there is one.
//   - A node that is stalled or cannot append transfers leadership and is never chosen to lead.
//
// # Placement
//
//   - Replicas are rebalanced only after no member has joined for Config.Settle. Partitions are weighted
//     by their blocks. The leader adopts new weights only if they show a lasting imbalance that moves
//     would correct (planning.go, plan.Reweigh).
//   - A stream whose engines connect to the ingest node (catalog.Binds) stays with the member for which
//     it was registered until that member is removed. While the member is dead, no move waits for it.
//
// Raft addresses servers by their recorded address. A server that has moved is found through gossip
// (raftlog.Wire.SetFinder), even if all servers have moved and there is no leader.
package control
