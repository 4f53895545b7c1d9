package main

// What has to be said before Go's runtime starts, whose threads inherit it.
//
// Timers of this program may be late by a millisecond, not by the usual 50 us. The monitor of Go's
// runtime sleeps for 20 us at a time while anything is awake, which took a sixth of the CPU of nodes
// that answered queries. The short sleeps of the write path, which wait for a lane, can
// also last a millisecond longer.

/*
#include <sys/prctl.h>

__attribute__((constructor)) static void early(void) {
	prctl(PR_SET_TIMERSLACK, 1000000UL, 0UL, 0UL, 0UL);
}
*/
import "C"
