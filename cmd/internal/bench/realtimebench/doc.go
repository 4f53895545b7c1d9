// Package realtimebench plays a large fleet in real time. It measures the CPU, memory, lag and query
// latency of nodes, and the CPU of the proxy and the picker.
package realtimebench
