// Package realtimebench plays a large fleet in real time. It measures the CPU, memory, lag and query
// latency of nodes, and the CPU of the proxy and the picker.
//
// The loop is open: the generator sends what is due every millisecond, and reports its own CPU and lateness.
// Every run has fresh nodes and full caches, and eight nodes are measured once they are balanced.
//
//  1. The first window has only events. It gives the memory, and the ingest CPU until the nodes have caught up.
//     RSS per held block is the growth of anonymous resident memory, so it includes both replicas.
//  2. The second window adds whole-prompt queries with top_k 8. The CPU that they add is the CPU per query.
//  3. The third adds 23 one-block markers per second. A marker's lag ends with the first response that shows it.
//  4. The number of held blocks, and all scores of 60 cached, partly evicted and evicted prompts, must be exact.
//
// In the served rows, all processes have default settings, and queries go through Dynamo's request plane and list every
// worker. A cluster's CPU and memory include its query server.
//
// In the growth rows, nodes have default settings and take the queries in turn, so a baseline whose routers do not
// spread them gets the same load. The CPU per further request is what twice the events and queries add.
//
// The reference rows play the loads at which NVIDIA has measured Dynamo's indexer, in the same way as the served rows. They
// lower the rates of events and queries alike until the node and the fleet keep up, and report that part of the load.
//
// In the routing rows, every worker has its own HTTP address, responds at once and publishes nothing. A fresh
// router with one core gets completions of 2,048 tokens, one at a time, and its idle CPU is subtracted.
package realtimebench
