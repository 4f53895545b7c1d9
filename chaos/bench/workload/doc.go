// Package workload builds the input of benchmarks on node processes: a Tape of engine batches, and
// queries whose expected scores come from the reference model (chaos/model). A finished Tape is
// read-only, and several clusters may receive it at once. The functions that build them are steps of a
// bench.Scenario.
package workload
