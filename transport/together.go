package transport

import "time"

// UntilTogether returns the time until the next multiple of every on the wall clock. Nodes use it to align
// periodic work, so that each wakes once for the messages of many peers. Correctness must not depend on it,
// because wall clocks may be wrong and may jump.
func UntilTogether(now time.Time, every time.Duration) time.Duration {
	return every - time.Duration(now.UnixNano())%every
}
