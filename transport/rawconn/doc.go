// Package rawconn reads and writes TCP connections without telling the Go runtime of the system calls.
//
// The sockets never block, so the runtime has nothing to do for such a call. An ordinary one still wakes its monitor
// thread if the process was idle, which costs a short request more than the call itself. Deadlines, Close and
// errors behave as in package net. Race builds use ordinary calls, from which the detector learns their order.
package rawconn
