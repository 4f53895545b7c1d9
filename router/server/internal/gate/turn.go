package gate

import "time"

const (
	// A turn lasts from minTurn to maxTurn on each core. minTurn is the share of the queries in a flood of other work.
	minTurn = 250 * time.Microsecond
	maxTurn = 4 * time.Millisecond
	// maxPause is how long the work between two turns should take. A read at another node waits for that on both
	// nodes, and its deadline is 100 ms.
	maxPause = 20 * time.Millisecond
)

// nextTurn returns the turn that follows a pause. Much of a query's work falls into the pauses, such as its reads at
// other nodes and its response, so shorter turns make shorter pauses.
func nextTurn(turn, pause time.Duration) time.Duration {
	if pause <= maxPause {
		return min(turn+turn/8, maxTurn)
	}
	// One long pause, such as a stall of the machine, at most halves the turn.
	return max(turn*maxPause/pause, turn/2, minTurn)
}
