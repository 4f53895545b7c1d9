// Package indexbench measures the translator and the tree without sockets or HTTP, using the same
// packages and defaults as a node.
//
//	Measure, MeasureOplist   the parent process
//	   |  writes the op list once as a Tape, a file that all repetitions map
//	   |  Spawner: a Job as JSON in, a Result as JSON out
//	   v
//	ServeJob                 a child process for one repetition of one arm of one row
//
// The program in chaos/oplist/chain reads the same Tape and writes the same Result.
//
// Memory is reported per held block and excludes the workload, both as the live bytes that the
// components account for and as the growth of the resident set.
//
// To add a row, write a function that returns its Row, and list it in Rows.
package indexbench
