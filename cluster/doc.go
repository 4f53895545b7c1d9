// Package cluster holds the distributed index: everything that turns the index of one node (package indexer) into a
// service of several. A standalone node runs the same code with local hops.
//
//	node              one process: its addresses, keys, resources and HTTP server
//	member, local     the assembly of a member; the parts that a standalone node has too
//	stream            subscriptions to engines, replays, failover and handover
//	replication       frames from the ingest node to the owners, and resync
//	search            reads from the owners
//	control, plan     the leader's duties, and its pure planner
//	state             the replicated state machine
//	raftlog, gossip   Raft and liveness
//	disk, snapshot    the data directory and index snapshots
//
// Start with the package comment of stream, which follows an event, and with that of search, which follows a query.
package cluster
