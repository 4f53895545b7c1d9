// Package cpuprofile fetches a node's CPU profile and attributes its samples to the node's components
// (parts). Its functions keep no state.
package cpuprofile
