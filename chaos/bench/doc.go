// Package bench has the Scenario in which every benchmark runs, and the errors that they share. Its tests are
// those that need the kvcluster binary.
//
// loadbench and goodput are `kvcluster bench load` and `kvcluster bench goodput`, which users run.
// Command kvbench runs the developers' benchmarks, each of which is the package whose name ends in "bench".
// indexbench also implements `kvbench oplist`, fleetbench `kvbench size`, and streamsbench `kvbench queue`.
// scalebench uses a kvcluster with slowed clocks (chaos/internal/slowclock).
// Command overload is `make overload` and `make bench NAME=scale-out`, and command overflow is `make overflow`.
// The other packages support them, and import only those listed below them:
//
//	compare     interleaved runs of kvcluster beside another program
//	driver      clusters, routers, fleets, checked queries, waits for rest and timelines of faults
//	workload    recorded engine batches, and queries with their expected scores
//	pacedfleet  thousands of engines that generate events in real time
//	mockfleet   mock engines that serve requests
//	report      measures, targets, tables and charts
//	meter       this process's clocks, memory and core affinity
//
// Rules of measurement:
//
//   - Costs are CPU time. Only latencies and durations are wall time.
//   - The programs or variants under comparison (arms) are interleaved, so that noise on the machine
//     affects them alike.
//   - Reports keep the median, the range and every run.
//   - Query results are verified. A run with a wrong result is an error and yields no figure.
//   - A target without a measurement counts as missed.
package bench
