package transport

import "time"

// UntilTogether returns the time until the next multiple of every on the wall clock. Nodes use it to align
// periodic work, so that each wakes once for the messages of many peers. Correctness must not depend on it,
// because wall clocks may be wrong and may jump.
func UntilTogether(now time.Time, every time.Duration) time.Duration {
	return every - time.Duration(now.UnixNano())%every
}

// UntilNextRound is UntilTogether for work that has just run, and so waits for at least half of every. An idle
// process whose periodic work uses it wakes once for all of that.
func UntilNextRound(now time.Time, every time.Duration) time.Duration {
	return every/2 + UntilTogether(now.Add(every/2), every)
}
