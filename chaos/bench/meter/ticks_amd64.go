package meter

// Ticks reads the time stamp counter.
//
//go:noescape
func Ticks() uint64
