//go:build race

package sim

// canSearchMemory is false, because searchMemory takes no locks. The race detector does not know that a goroutine
// which a later timer wakes cannot have run meanwhile.
const canSearchMemory = false
