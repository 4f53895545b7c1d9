// Package harness starts node processes on loopback, waits until they reach a state, queries them, and
// reads their CPU time, memory and metrics. The benchmark's own CPU time is in none of these readings.
package harness
