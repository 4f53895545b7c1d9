package policy

import (
	"math"
	"time"
)

const (
	// A first token is late after lateFactor times its expected delay, plus lateSeconds.
	lateFactor  = 1.5
	lateSeconds = 0.1
	// A wait is implausible if fewer requests were running than plausibleShare of the rank's peak. Such a wait had
	// another cause than full slots.
	plausibleShare = 0.75
	// firstConfidence is the confidence in a limit after the first wait.
	firstConfidence = 0.25
	// varyingConfidence is the lowest confidence after waits that disagree on the limit.
	varyingConfidence = 0.05
	// slotFade is the share of the confidence that is lost in each call of age.
	slotFade = 1.0 / 256
	// minConfidence is the confidence below which a limit is forgotten.
	minConfidence = 1.0 / 64
	// Even without an observed wait, a request is expected to wait with unprovenConfidence if the rank would
	// exceed all of these: its own peak, the fleet's usual batch, and assumedSlots. A response that is not
	// streamed reveals a limit only at its end, and until then a cached prefix would attract a long queue.
	assumedSlots       = 4
	unprovenConfidence = 0.25
)

// These constants apply to responses that are not streamed. A limit that is derived from such a response is rough;
// see endedLate.
const (
	// A response is late if its delay exceeds the prediction by more than lateMisses times the mean error of such
	// predictions.
	lateMisses = 2
	// roughShare lowers a rough limit, because a limit that is too high costs more than one that is too low.
	roughShare = 0.9
	// A rough limit within roughAgreement of the known limit confirms it, and moves the known limit by roughStep
	// of the difference.
	roughAgreement = 0.2
	roughStep      = 0.25
)

// slots estimates how many requests a rank runs at once, whether its configuration or its KV memory sets the
// limit. These request slots are unrelated to the slots of the index.
//
// Engines admit requests in order of arrival. So when a request produces its first token, all earlier requests
// that are still in flight are running. If the request had to wait for another one to finish, the running requests
// fill the rank, and their number is the limit.
type slots struct {
	confidence float32 // how sure the limit is, from 0 to 1
	limit      float32
	peak       float32 // the most requests that ran at once; each implausible wait lowers the peak
}

// wait returns the expected seconds until the last of the given requests gets a slot, if each request runs for
// duration seconds.
func (s slots) wait(requests, duration float64) float64 {
	excess := requests - float64(s.limit)
	if excess <= 0 {
		return 0
	}
	return float64(s.confidence) * excess * duration / float64(s.limit)
}

// unproven returns the limit to assume for a rank that has shown no wait, given the fleet's usual batch.
func (s slots) unproven(usual float64) slots {
	return slots{confidence: unprovenConfidence, limit: max(float32(usual), s.peak)}
}

func (s *slots) observe(running float32, waited bool) {
	switch {
	case !waited:
		s.peak = max(s.peak, running)
		if s.confidence > 0 && running > s.limit {
			s.limit = running
			s.confidence /= 2
		}
	case running < plausibleShare*s.peak:
		s.peak *= 0.9
	case s.confidence == 0:
		s.limit = running
		s.confidence = firstConfidence
	case math.Abs(float64(running-s.limit)) < 1:
		s.limit = running
		s.confidence = (1 + s.confidence) / 2
	default: // KV memory sets a limit that varies, because a request without a shared prefix needs more memory
		s.limit = running
		s.confidence = max(s.confidence/2, varyingConfidence)
	}
}

// observeRoughWait is observe for a wait whose number of running requests is only an estimate. It reports whether
// full slots plausibly caused the wait. A rank that has never responded on time may just be slow, so its waits are
// not believed.
func (s *slots) observeRoughWait(running float32) bool {
	switch {
	case s.confidence > 0 && math.Abs(float64(running/s.limit-1)) <= roughAgreement:
		s.limit += roughStep * (running - s.limit)
		s.confidence += roughStep * (1 - s.confidence)
		return true
	case s.peak == 0:
		return false
	}
	plausible := running >= plausibleShare*s.peak
	s.observe(running, true)
	return plausible
}

func (s *slots) age() {
	s.confidence *= 1 - slotFade
	if s.confidence < minConfidence {
		s.confidence = 0
	}
}

// running returns the least number of requests that run on the rank while the booking's request has output.
func (b *Booking) running() float64 {
	return max(float64(b.load.Total().Requests-(b.load.arrivals-b.arrivals)), 1)
}

// waitedForSlot reports whether a stream's first token was delayed by full slots, and updates the estimate of the
// rank's slots. Two signs together show such a wait: the token came long after even an uncached prefill was due,
// and it came soon after another request had finished. A request that was booked beyond a known limit also counts
// as having waited.
func (l *LoadBalancer) waitedForSlot(now time.Duration, b *Booking) bool {
	k := b.load
	token, pass := l.seconds(k)
	running := b.running()
	own := token*prefillWork(0, b.prompt) + firstTokenPasses*pass*(1+b.context/contextPerPass)
	late := (now - b.since).Seconds() > lateFactor*(own+token*b.ahead)+lateSeconds
	freed := running < b.requests && (now-k.lastFinish).Seconds() < lateFactor*own+lateSeconds
	waited := late && freed
	if late && b.Pull != nil { // the pull may have stalled, which is no sign of a full rank
		return waited
	}
	k.slots.observe(float32(running), waited)
	if waited && (now-b.since).Seconds() > lateFactor*k.quickest && !k.gauge.excuses {
		k.capacity.waited(float32(running))
	} else {
		k.capacity.ran(float32(running))
	}
	return waited || k.slots.confidence > 0 && float32(b.requests) > k.slots.limit
}

// endedLate is waitedForSlot for a response that shows no first token. The arguments work and passes are as in
// learn. The part of the elapsed time that they do not explain is taken as the wait for a slot. Solving slots.wait for
// the limit gives
//
//	limit = requests / (1 + wait / duration)
//
// A punctual response may have waited for up to the tolerance, so it gives a lower bound.
func (l *LoadBalancer) endedLate(now time.Duration, b *Booking, work, passes float64) bool {
	k := b.load
	token, pass := l.seconds(k)
	elapsed := (now - b.since).Seconds()
	predicted := token*work + pass*passes
	admitted := 1.0 // requests that wait do not lengthen a pass
	if k.slots.confidence > 0 {
		admitted = min(float64(k.slots.limit)/b.requests, 1)
	}
	duration := l.meanOutput() * (pass + admitted*(pass*b.context/contextPerPass+token*b.requests))
	if admitted == 1 { // a lasting queue must not widen the tolerance
		l.misses.whole.add(min(math.Abs(math.Log((elapsed+timingNoise)/(predicted+timingNoise))), maxError), fleetMemory)
	}
	wait := elapsed - predicted
	tolerance := lateMisses*l.misses.whole.value*max(predicted, duration) + lateSeconds
	running := float32(max(roughShare*b.requests/(1+max(wait, tolerance)/duration), 1))
	if wait > tolerance {
		return b.requests > 1 && k.slots.observeRoughWait(running)
	}
	k.slots.observe(running, false)
	return false
}
