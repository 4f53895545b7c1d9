// Package clusterbench measures how CPU, traffic and balance change with the number of nodes. One
// repetition has these steps:
//
//  1. Start the nodes, and wait until all partitions have owners.
//  2. Play the first half of the tape as a warm-up, and wait for a stable shard map.
//  3. Play the second half, and measure until the nodes hold what the engines hold.
//  4. Measure queries for the trace's prompts, and check them against the reference model.
//
// A node has one core, lane and ingest loop, and every cluster gets the same recorded bytes at full speed.
// Snapshots are off, because a short phase would contain a whole one or none. Failure detection is 10 s and the
// query deadline 5 s, and a partial response is retried.
//
// One more run of each size is profiled, to divide the CPU time by component.
package clusterbench
