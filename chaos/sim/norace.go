//go:build !race

package sim

// canSearchMemory is false under the race detector.
const canSearchMemory = true
