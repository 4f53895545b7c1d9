package routing

import "time"

const (
	// failureWeight is the weight of the last request in a rank's failure rate.
	failureWeight = 1.0 / 8
	// tolerance is how far a failure rate may exceed the candidates' mean without a limit.
	tolerance = failureWeight / 4
	// shareSlope makes a rank that alone fails everything get about a ninth of its share.
	shareSlope = 8
	// suspectAfter is the number of different requests in a row that a rank must fail before the
	// limit also applies to the prompts that it caches.
	suspectAfter = 3
	// rememberFor covers a client's own retries of a request.
	rememberFor = 30 * time.Second
)

// share limits a rank that fails more requests than the other candidates, whatever the cause.
// A failed request leaves no load, so the rank would otherwise look cheapest and attract more.
// Requests that fail everywhere raise the mean as well, and so limit no rank for long. It is pure.
type share struct {
	passedOver  int // decisions since its last request; counted only while failureRate > 0
	streak      int // different requests in a row that it failed
	failed      [suspectAfter + 1]failedRequest
	failureRate float64 // last, to lie beside the other fields of a rankState that every decision reads
}

type failedRequest struct {
	fingerprint uint64
	until       time.Duration
}

func (s *share) served() {
	s.streak = 0
	if s.failureRate *= 1 - failureWeight; s.failureRate < tolerance/2 {
		*s = share{}
	}
}

// missed records a request that the rank did not serve, possibly through no fault of its own.
func (s *share) missed() { s.failureRate += failureWeight * (1 - s.failureRate) }

// rejected records an error response, and reports whether the request is new to the rank.
func (s *share) rejected(now time.Duration, fingerprint uint64) (isNew bool) {
	s.missed()
	if s.hasFailed(now, fingerprint) {
		return false
	}
	copy(s.failed[1:], s.failed[:])
	s.failed[0] = failedRequest{fingerprint, now + rememberFor}
	s.streak++
	return true
}

func (s *share) hasFailed(now time.Duration, fingerprint uint64) bool {
	for _, f := range s.failed {
		if f.fingerprint == fingerprint && now < f.until {
			return true
		}
	}
	return false
}

// spent reports whether the rank has had its share of the requests, which is at most what round
// robin over the candidates would give it.
func (s *share) spent(meanFailureRate float64, candidates int) bool {
	excess := s.failureRate - meanFailureRate
	return excess > tolerance && float64(s.passedOver) < float64(candidates)*(1+shareSlope*excess)
}
