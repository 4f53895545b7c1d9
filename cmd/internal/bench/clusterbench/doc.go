// Package clusterbench measures how CPU, traffic and balance change with the number of nodes. One
// repetition has these steps:
//
//  1. Start the nodes, and wait until all partitions have owners.
//  2. Play the first half of the tape as a warm-up, and wait for a stable shard map.
//  3. Play the second half, and measure until the nodes hold what the engines hold.
//  4. Measure queries for the trace's prompts, and check them against the reference model.
//
// One more run of each size is profiled, to divide the CPU time by component.
package clusterbench
