package policy

const (
	// A wait confirms a capacity if the running requests were within confirmShare of it, or within one request.
	confirmShare = 0.25
	// capacityStep is the share of the difference by which a wait with fewer running requests lowers a capacity.
	capacityStep = 0.125
	// trialShare is the step in which a large capacity is exceeded on trial.
	trialShare = 1.0 / 32
	// roughMargin raises the count of a response that is not streamed, because a capacity that is too low would cost
	// throughput.
	roughMargin = 1.3
)

// capacity is the number of requests from which a rank counts as full. It takes the same evidence as slots, but slots
// follows the last wait, which suits a comparison of ranks. Holding requests for so noisy a limit would leave slots
// empty, so capacity stays near the most requests that have run at once.
type capacity struct {
	requests   float32
	confidence float32 // from 0 to 1; 0 = no request has waited lately, and the rank is never full
}

// ran records that a number of requests have run at once.
func (c *capacity) ran(running float32) {
	if running > c.full() {
		c.confidence /= 2
	}
	c.requests = max(c.requests, running)
}

// waited records that a request had to wait while a number of requests ran. That number is a lower bound, because
// further requests may have ended before the first token.
func (c *capacity) waited(running float32) {
	switch {
	case c.confidence == 0:
		c.requests = running
		c.confidence = firstConfidence
	case running >= c.requests-max(confirmShare*c.requests, 1):
		c.requests = max(running, c.requests-capacityStep*(c.requests-running))
		c.confidence = (1 + c.confidence) / 2
	default:
		c.requests -= 2 * capacityStep * (c.requests - running)
	}
}

// waitedRoughly is waited for a response that is not streamed. Such a response never raises a known capacity.
func (c *capacity) waitedRoughly(running float32) {
	running *= roughMargin
	if c.confidence > 0 {
		running = min(running, c.requests)
	}
	c.waited(running)
}

// full returns the capacity in whole requests.
func (c *capacity) full() float32 { return float32(int(c.requests + 0.75)) }

// trial returns how many requests the rank may be sent. The number exceeds the capacity as the confidence fades, so
// that a request either waits and confirms the capacity, or runs and raises it.
func (c *capacity) trial() float32 {
	return c.full() + (1/c.confidence-1)*max(trialShare*c.requests, 1)
}

func (c *capacity) age() {
	c.confidence *= 1 - slotFade
	if c.confidence < minConfidence {
		c.confidence = 0
	}
}
