// Package fleetbench measures the management of thousands of workers on three nodes with default settings, or the
// arrival of Dynamo's workers (arrival.go). config.go lists the phases in their order. MeasureSize (size.go) measures how
// failover time, restart time and peak memory grow with the index.
//
// # Load
//
// The engines are those of pacedfleet, with replay. They run in child processes of up to 2,500 (engines.go), because
// of the limit on open files. Their caches are full before they register, so the nodes read them by replay.
//
// Queries run in an open loop through the routers' client. Each asks for a recent or an evicted request of a random
// worker. An unmarked response must give that worker a score that was true within the staleness bound, and every other
// worker exactly the shared tokens (queries.go). A wrong one ends the run. A failed query counts as marked.
// Only the phases idle, metrics and dump pause events and queries.
//
// # Changes of the cluster
//
// The phases register, kill, return, join, stop, restart and replace make one change, and wait for rest (rest.go).
// The node that ends is never the leader. The benchmark polls /members twice a second, and /shards every two seconds.
// The cluster is at rest once, for Config.Window, no stream or replica has moved and at most a tenth of the responses
// were marked. An uneven cluster must stay so for 15 s, because its leader may still act. Then every node's /status must
// show only active streams, and no rank out of sync. At last, one query for each worker must get a complete and exact
// response.
//
// Each of these phases has the following figures, after its name:
//
//	rest_s             wall time from the change to the start of the rest
//	steady_cores       CPU during the rest, with events, queries and polls
//	net_cpu_s          CPU during rest_s, less the lower of the steady CPU before and after
//	moved_streams      streams whose ingest node differs from that at the rest before
//	cpu_ms_per_stream  net_cpu_s over moved_streams
//	queries, unmarked_percent  of those during rest_s
//
// failover_s lasts from the kill to the last marked response, after which all are complete for a second.
//
// A healthy node is blamed if /members shows it dead, stuck or quarantined, if a marked response names it as behind, or
// if a problem in /status names it at rest (watch.go). While the whole fleet registers, only /members counts.
// The run continues after a blame, and fails at its end. The baseline's blames are only reported.
//
// # Costs of single calls
//
// The phases queries, add, churn and proxy alternate between loads in time slices of a fifth of Config.Window, and subtract the
// CPU of the load without the measured calls (calls.go). Work that follows a call by more than a slice is missed.
// The ratio of the phase churn depends on its query rate, because the queries between two changes share the cost of one.
// The difference is small beside the steady CPU of a large fleet, so it needs an idle machine, or a longer window.
//
// The phase memory has a cluster of its own, whose engines publish nothing. Its figures are a node's mean growth over
// the empty cluster, divided by all workers.
//
// The phase usage has one too, with two models (usage.go). It imports the fleet, and times each route and command once at
// each node, beside events and checked queries. At last it stops all nodes, and starts them from their snapshots.
package fleetbench
