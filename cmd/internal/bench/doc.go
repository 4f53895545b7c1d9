// Package bench measures the index on known work and checks its answers.
//
// Rules of measurement: CPU seconds of the process or thread, never wall time, except
// where the figure is a latency; a fresh process for every repetition (the command
// starts itself again), arms in turn, so that both see the same hour of a noisy
// machine; the median, the spread and all runs are kept; a figure whose answers are
// wrong is an error, not a figure. Memory is the live bytes that the parts account for
// and the growth of the resident set, both divided by the blocks held, the workload
// itself left out.
//
//	MeasureOplist, MeasureIndex     the process that the user started
//	   |  writes the op list once as a tape, a file that all repetitions map
//	   |  Spawner: Job as JSON in, Result as JSON out
//	   v
//	RunJob                          a process for one repetition of one arm of one row
//
// A Row is a name, its measures with their targets, and a function that fills a Result
// by a bencher. To add one: write a file row<name>.go and put it into Rows.
//
// MeasureCluster is of another kind: it starts whole nodes (the command again, as serve
// and join), plays what mock engines published, recorded once, and reads the clocks of the
// processes. The CPU of the benchmark itself is in none of its figures.
//
//	startCluster   n processes, all partitions owned
//	play           the first half of the recording as a warm-up; once the layout has settled, the
//	               rest, until the indices hold what the engines hold
//	ask            the prompts of the trace, some at a time, node by node in turn, checked
//	               against chaos/model
//	divide         a further, profiled pass: samples by functions, see clusterprofile.go
//
// MeasureRealtime starts such nodes too, and routers (package routerload). Its events are made
// while they are played, at a steady pace (package pacedfleet).
//
// What the rows of MeasureIndex do not do: sockets, HTTP and several nodes.
//
// Invariants: nothing of a repetition survives its process; what is measured is built
// of the same packages, with the same defaults, as a node; a row with a target that
// was not measured counts as missed.
package bench
