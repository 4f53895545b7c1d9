package policy

import "time"

const (
	// A first token is late after lateFactor times its expected delay, plus lateSeconds.
	lateFactor, lateSeconds = 1.5, 0.1
	// A wait with fewer than this share of the requests that a rank has run at once had another cause.
	plausibleShare = 0.75
	// The confidence after the first wait, and the least after waits that disagree on the limit.
	firstConfidence, varyingConfidence = 0.25, 0.05
	// slotFade is the confidence lost per call of age, and minConfidence the least that counts.
	slotFade, minConfidence = 1.0 / 256, 1.0 / 64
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

// wait returns the expected seconds until a slot is free, if requests last for duration seconds.
func (s *slots) wait(requests, duration float64) float64 {
	excess := requests + 1 - float64(s.limit)
	if excess <= 0 {
		return 0
	}
	return float64(s.confidence) * excess * duration / float64(s.limit)
}

func (s *slots) observe(running float32, waited bool) {
	switch {
	case !waited:
		s.peak = max(s.peak, running)
		if s.confidence > 0 && running > s.limit {
			s.limit, s.confidence = running, s.confidence/2
		}
	case running < plausibleShare*s.peak:
		s.peak *= 0.9
	case s.confidence == 0:
		s.limit, s.confidence = running, firstConfidence
	case running == s.limit:
		s.confidence = (1 + s.confidence) / 2
	default: // KV memory sets a limit that varies, and a request that leaves its prefix needs more of it
		s.limit, s.confidence = running, max(s.confidence/2, varyingConfidence)
	}
}

func (s *slots) age() {
	if s.confidence *= 1 - slotFade; s.confidence < minConfidence {
		s.confidence = 0
	}
}

// waitedForSlot classifies a first token, and updates the rank's slots. The request waited for a slot if
// it was still without output, long after even an uncached prefill was due, when another finished.
func (l *Ledger) waitedForSlot(now time.Duration, b *Booking) bool {
	k := b.load
	token, pass := l.seconds(k)
	running := max(float64(k.Total().Requests-(k.arrivals-b.arrivals)), 1)
	own := token*prefillWork(0, b.share.Context) + firstTokenPasses*pass*(1+b.context/contextPerPass)
	late := (now - b.since).Seconds() > lateFactor*(own+token*b.ahead)+lateSeconds
	freed := running < b.requests && (now-k.lastFinish).Seconds() < lateFactor*own+lateSeconds
	k.slots.observe(float32(running), late && freed)
	return late && freed || k.slots.confidence > 0 && float32(b.requests) > k.slots.limit
}
