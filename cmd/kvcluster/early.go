package main

// This file sets the timer slack before the Go runtime starts, so that all of its threads inherit it.
//
// Timers may fire up to 1 ms late, instead of the default 50 us. The runtime's monitor thread sleeps for 20 us
// at a time while any goroutine runs. With the default slack, that costs a node that serves queries a sixth of
// its CPU time. In return, the short sleeps in which the write path waits for a lane can last 1 ms longer.

/*
#include <sys/prctl.h>

__attribute__((constructor)) static void early(void) {
	prctl(PR_SET_TIMERSLACK, 1000000UL, 0UL, 0UL, 0UL);
}
*/
import "C"
