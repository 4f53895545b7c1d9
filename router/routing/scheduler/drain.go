package scheduler

import (
	"math"
	"time"
)

// Keeps reports whether a rank that is drained gradually may still serve a conversation, given its key from
// request.Fields.Conversation. The key is a uniform hash, and selects the conversation's moment within the period. All
// routers therefore move it at the same time, and a restart changes nothing.
func (t *Target) Keeps(conversation uint64, now time.Time) bool {
	if conversation == 0 || !t.inPeriod(now) {
		return false
	}
	share := float64(conversation) / math.MaxUint64
	return float64(now.UnixMilli()-t.Period.Start) < share*float64(t.Period.End-t.Period.Start)
}

func (t *Target) inPeriod(now time.Time) bool { return now.UnixMilli() < t.Period.End }

// dropEndedDrains keeps a request that has waited beyond the period away from an engine that is now safe to stop.
func (w *waiter) dropEndedDrains() {
	now := time.Now()
	if targets := Filter(w.targets, func(t *Target) bool { return !t.Draining || t.inPeriod(now) }); len(targets) > 0 {
		w.targets = targets
	}
}
