package policy

import (
	"math"
	"time"
)

const (
	// A wait confirms a capacity if the running requests were within confirmShare of it, or within one request.
	confirmShare = 0.25
	// capacityStep is the share of the difference by which a wait with fewer running requests lowers a capacity.
	capacityStep = 0.125
	// trialShare is the step in which a large capacity is exceeded on trial.
	trialShare = 1.0 / 32
	// A rank's gauge is read every gaugeInterval while requests may wait there. Each reading without a wait doubles the
	// interval, up to maxGaugeInterval, because a reading costs vLLM about 20 ms.
	gaugeInterval    = 500 * time.Millisecond
	maxGaugeInterval = 16 * time.Second
	// A gauge is unreadable after maxGaugeFailures in a row. A single reading also times out while the engine's API server
	// tokenizes a flood.
	maxGaugeFailures = 3
	// A router with a queue sends a rank little more than its capacity. Unknown requests beyond bypassFactor times the
	// running ones therefore come from clients without one.
	bypassFactor = 2
)

// capacity is the number of requests from which a rank counts as full. The type slots follows the last wait, and
// also guesses at the waits of responses that are not streamed. That suits a comparison of ranks, but holding requests
// for so noisy a limit would leave slots empty. So capacity stays near the most requests that have run at once, and
// takes only direct evidence: a stream's late first token, or the engine's own gauge.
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
		c.requests = max(running, c.requests-capacityStep*max(c.requests-running-1, 0))
		c.confidence = (1 + c.confidence) / 2
	default:
		c.requests -= 2 * capacityStep * (c.requests - running)
	}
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

// gaugeOutcome is what the last attempt to read a gauge has shown.
type gaugeOutcome uint8

const (
	usable     gaugeOutcome = iota // also before the first attempt
	unreadable                     // the engine gave no counts
	crowded                        // the engine has many unknown requests, which may be a burst that a peer has yet to report
	bypassed                       // the next reading showed them too, so a held request would only lose its place
)

// gauge is the last reading of an engine's counts for a rank.
type gauge struct {
	at, interval time.Duration
	requests     float32 // the routers' count at that time
	// missingSince is the first of the latest readings that all lacked many of those requests; 0 = the last one did not.
	missingSince time.Duration
	cleared      float32 // like requests, if they are missing for good and none waits; otherwise 0
	failures     int     // in a row
	outcome      gaugeOutcome
	stuck        bool // more requests waited than the prefills explain
	// excuses is set from a reading in which nothing waited although a stream was overdue, until one in which a request
	// waits. The streams' delays then have another cause, such as the download of images.
	excuses bool
}

// overdue reports whether the rank's next first token is later than its prediction and its quickest one explain.
func (k *Load) overdue(now float64) bool { return k.waiting > 0 && now > k.due+k.quickest }

// WantsGauge reports whether the engine should be asked how many requests run and wait on the rank. Only that shows
// the wait of a response that is not streamed, and whether a late stream waits at all. It also corrects a capacity or a
// backlog for which this router sends the rank nothing. If WantsGauge returns true, it expects the reading to begin now.
func (k *Load) WantsGauge(now time.Duration) bool {
	g := &k.gauge
	overfull := k.capacity.confidence > 0 && k.requests > k.capacity.full()
	overdue := k.overdue(now.Seconds())
	unseen := k.unobserved > 0 || k.queued == 0 && k.prefillEnd > now.Seconds()+ampleSeconds
	if k.requests < 2 && !overdue || !unseen && !overfull && !overdue && !g.excuses && g.outcome != bypassed {
		return false
	}
	grown := k.requests > (1+confirmShare)*max(g.requests, k.capacity.requests)+1
	if grown || overfull && k.requests > g.requests {
		g.interval = gaugeInterval
	}
	if now-g.at < g.interval {
		return false
	}
	g.at = now
	g.interval = min(max(2*g.interval, gaugeInterval), maxGaugeInterval)
	g.requests = k.requests
	return true
}

// GaugeFailed records that a reading has given no counts for the rank.
func (k *Load) GaugeFailed() {
	g := &k.gauge
	g.stuck = false
	g.failures++
	if g.failures < maxGaugeFailures {
		g.interval = gaugeInterval
	} else {
		g.outcome = unreadable
		g.excuses = false
	}
}

// noteMissing compares a reading with the routers' count. vLLM counts a request only after the pass that follows its
// arrival, so a flood at first reads as an empty queue. Requests that stay missing for much longer than a first token
// takes wait for no slot: they download images, or the gauge does not cover them.
func (k *Load) noteMissing(now time.Duration, running, waiting int) {
	g := &k.gauge
	g.cleared = 0
	if waiting > 0 || g.requests-float32(running) < rampStep {
		g.missingSince = 0
		return
	}
	if g.missingSince == 0 || float32(running) > k.capacity.requests { // the gauge may still be catching up
		g.missingSince = now
	}
	if (now - g.missingSince).Seconds() < k.quickest+ampleSeconds {
		g.interval = gaugeInterval
	} else {
		g.cleared = g.requests
	}
}

// limitBacklog bounds the backlog by the requests that do not run yet, and one whose prefill is under way. The errors of
// an estimate add up while a peer keeps the rank busy without streams, and would shut this router out for good.
func (k *Load) limitBacklog(now time.Duration, token float64, running int) {
	total := k.Total()
	prefills := max(total.Requests-running, 0) + 1
	k.prefillEnd = min(k.prefillEnd, now.Seconds()+token*float64(prefills)*prefillWork(0, total.Tokens/total.Requests))
}

// Gauge takes an engine's counts of the requests that run and wait on a rank. A request also waits for a moment
// behind a prefill or a pass, so a wait counts only if two readings in a row show it, and the backlog does not explain
// it.
func (l *LoadBalancer) Gauge(now time.Duration, k *Load, running, waiting int) {
	g := &k.gauge
	c := &k.capacity
	g.failures = 0
	unknown := running + waiting - int(max(k.requests, g.requests))
	switch {
	case running == 0 || unknown <= bypassFactor*running:
		g.outcome = usable
	case g.outcome == crowded || g.outcome == bypassed:
		g.outcome = bypassed
	default:
		g.outcome = crowded
		g.interval = gaugeInterval
	}
	token, _ := l.seconds(k)
	if k.peers.Requests > 0 && k.queued == 0 {
		k.limitBacklog(now, token, running)
	}
	prefills := 0.0
	if l.speedKnown() {
		prefills = math.Ceil(max(k.prefillEnd-now.Seconds(), 0) / (token * max(l.charged.value, 1)))
	}
	k.noteMissing(now, running, waiting)
	if waiting > 0 {
		g.excuses = false
	} else if k.overdue(now.Seconds()) {
		if g.excuses { // in a single reading, the stream may have just got its slot
			c.confidence /= 4
		}
		g.excuses = true
	}
	wasStuck := g.stuck
	g.stuck = running > 0 && float64(waiting) > prefills
	if waiting > 0 && (c.confidence < 0.5 || g.stuck && !wasStuck) || g.excuses && c.confidence >= minConfidence {
		g.interval = gaugeInterval
	}
	switch n := float32(running); {
	case waiting > 0 && c.confidence > 0 && n > c.full(): // the rank is still admitting, and needs no more requests on trial
		c.requests = n
	case g.stuck && wasStuck:
		c.waited(n)
		k.slots.observe(n, true)
	default:
		c.ran(n)
	}
}
