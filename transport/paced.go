package transport

import "time"

// PacedLoop is a Loop that can read in step with the consumer of its messages.
type PacedLoop interface {
	// SetPace makes a busy loop read once per period, at the times given by UntilTogether. The loop calls period
	// before each pause. If period returns 0, the loop chooses the pause. SetPace must run on the loop.
	SetPace(period func() time.Duration)
}

// Prefetcher is a SubscribeHandler whose state is usually out of the CPU cache when a message
// arrives. A loop that has messages for several handlers calls each stage on all of them before the
// next stage, so that their cache misses overlap.
type Prefetcher interface {
	// Prefetch loads the state that is stage pointers away from the handler. It changes nothing.
	Prefetch(stage int)
}

// PrefetchStages is the number of stages of a Prefetcher.
const PrefetchStages = 5
