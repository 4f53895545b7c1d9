package main

// What has to be said before Go's runtime starts, whose threads inherit it.
//
// Timers of this program may be late by a millisecond, not by the usual 50 us. None of ours is
// finer, and the monitor of Go's runtime need not be: it sleeps for 20 us at a time while anything
// is awake, which took a sixth of the CPU of nodes that answered queries (docs/benchmarks.md).

/*
#include <sys/prctl.h>

__attribute__((constructor)) static void early(void) {
	prctl(PR_SET_TIMERSLACK, 1000000UL, 0UL, 0UL, 0UL);
}
*/
import "C"
