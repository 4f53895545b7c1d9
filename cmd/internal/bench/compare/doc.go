// Package compare runs kvcluster beside another program in interleaved repetitions. Config.Measure
// prepares each Row, repeats it with the arms in rotating order, and reports ratios to the last arm.
//
// Rows start their processes through a Bench. An Arm receives a recorded tape, and a PacedArm
// receives events that are generated in real time. One goroutine publishes to an arm, while any
// number may query it.
package compare
