//go:build !amd64

package meter

import "time"

var start = time.Now()

// Ticks counts nanoseconds where there is no cheaper clock.
func Ticks() uint64 { return uint64(time.Since(start)) }
