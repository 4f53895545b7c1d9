package policy

import (
	"math"
	"time"
)

const (
	// A first token is late after lateFactor times its expected delay, plus lateSeconds.
	lateFactor  = 1.5
	lateSeconds = 0.1
	// A wait with fewer than this share of the requests that a rank has run at once had another cause.
	plausibleShare = 0.75
	// firstConfidence holds after the first wait.
	firstConfidence = 0.25
	// varyingConfidence is the least after waits that disagree on the limit.
	varyingConfidence = 0.05
	// slotFade is the confidence lost per call of age.
	slotFade = 1.0 / 256
	// minConfidence is the least that counts.
	minConfidence = 1.0 / 64
	// Beyond what a rank has run at once, the fleet's usual batch and assumedSlots, a request is
	// expected to wait with unprovenConfidence. A response that is not streamed shows a limit only at
	// its end, and until then a cached prefix would draw a long queue.
	assumedSlots       = 4
	unprovenConfidence = 0.25
)

// These apply to responses that are not streamed.
const (
	// A response is late by more than lateMisses times the mean error of such predictions.
	lateMisses = 2
	// roughShare lowers a rough limit, because one that is too high costs more than one too low.
	roughShare = 0.9
	// A rough limit within roughAgreement of the known one confirms it, and moves it by roughStep.
	roughAgreement = 0.2
	roughStep      = 0.25
)

// slots estimates how many requests a rank runs at once, whether its configuration or its KV
// memory sets the limit. Engines admit in order of arrival. At a request's first token, the earlier
// requests that are still in flight are therefore all running, and if it had to wait for one to
// finish, they fill the rank.
type slots struct {
	confidence float32 // that limit holds, from 0 to 1
	limit      float32
	peak       float32 // the most requests that ran at once; each implausible wait lowers it
}

// wait returns the expected seconds until the last of some requests has a slot, if each lasts for duration seconds.
func (s slots) wait(requests, duration float64) float64 {
	excess := requests - float64(s.limit)
	if excess <= 0 {
		return 0
	}
	return float64(s.confidence) * excess * duration / float64(s.limit)
}

// unproven returns the limit to assume without a wait, given the fleet's usual batch.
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
	default: // KV memory sets a limit that varies, and a request that leaves its prefix needs more of it
		s.limit = running
		s.confidence = max(s.confidence/2, varyingConfidence)
	}
}

// observeRoughWait is observe for a wait whose number of running requests is an estimate. It reports
// whether the wait is plausible. Without a punctual response, the rank may just be slow.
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

// waitedForSlot classifies a first token, and updates the rank's slots. The request waited for a slot if
// it was still without output, long after even an uncached prefill was due, when another finished.
func (l *Ledger) waitedForSlot(now time.Duration, b *Booking) bool {
	k := b.load
	token, pass := l.seconds(k)
	running := max(float64(k.Total().Requests-(k.arrivals-b.arrivals)), 1)
	own := token*prefillWork(0, b.prompt) + firstTokenPasses*pass*(1+b.context/contextPerPass)
	late := (now - b.since).Seconds() > lateFactor*(own+token*b.ahead)+lateSeconds
	freed := running < b.requests && (now-k.lastFinish).Seconds() < lateFactor*own+lateSeconds
	waited := late && freed
	k.slots.observe(float32(running), waited)
	return waited || k.slots.confidence > 0 && float32(b.requests) > k.slots.limit
}

// endedLate is waitedForSlot for a response without a first token, whose work and passes are as in
// learn. The time that they do not explain is its wait. Solving slots.wait for the limit gives
//
//	limit = requests / (1 + wait / duration)
//
// A punctual response may have waited for up to the tolerance, so it gives a lower bound.
func (l *Ledger) endedLate(now time.Duration, b *Booking, work, passes float64) bool {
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
