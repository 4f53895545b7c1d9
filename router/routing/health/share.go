package health

import (
	"slices"
	"time"
)

const (
	// failureWeight is the weight of the last request in a rank's failure rate.
	failureWeight = 1.0 / 8
	// tolerance is how far a failure rate may exceed the candidates' mean without a limit.
	tolerance = failureWeight / 4
	// shareSlope makes a rank that alone fails everything get about a ninth of its share.
	shareSlope = 8
	// suspectAfter is the number of different requests in a row that a rank must fail for KeepsFailing.
	suspectAfter = 3
	// rememberFor covers a client's own retries of a request.
	rememberFor = 30 * time.Second
)

// Share limits the traffic of a rank that fails more requests than the other candidates, whatever the cause. A
// failed request leaves no load, so such a rank would otherwise look cheapest and attract ever more requests.
// Requests that fail everywhere raise the mean failure rate too, and so limit no rank for long.
type Share struct {
	passedOver  int // decisions since the rank's last request; counted only while failureRate > 0
	streak      int // different requests in a row that the rank has failed
	failed      [suspectAfter + 1]failedRequest
	failureRate float64
}

type failedRequest struct {
	fingerprint uint64
	until       time.Duration
}

// record updates the failure rate. It reports whether the event is an error response to a request that the rank
// has not recently failed already.
func (s *Share) record(e Event, fingerprint uint64, now time.Duration) (isNew bool) {
	switch e {
	case Booked:
		s.passedOver = 0
	case Served:
		s.streak = 0
		s.failureRate *= 1 - failureWeight
		if s.failureRate < tolerance/2 {
			*s = Share{}
		}
	case Missed, Abandoned, Rejected, Failed:
		s.failureRate += failureWeight * (1 - s.failureRate)
	}
	if e != Rejected && e != Failed || s.HasFailed(now, fingerprint) {
		return false
	}
	copy(s.failed[1:], s.failed[:])
	s.failed[0] = failedRequest{fingerprint, now + rememberFor}
	s.streak++
	return true
}

// FailureRate returns the weighted share of the recent requests that the rank did not serve.
func (s *Share) FailureRate() float64 { return s.failureRate }

// KeepsFailing reports whether the rank has failed several different requests in a row. The limit then also
// applies to the prompts that the rank has cached.
func (s *Share) KeepsFailing() bool { return s.streak >= suspectAfter }

// PassOver counts a decision in which the rank was a candidate.
func (s *Share) PassOver() { s.passedOver++ }

// HasFailed reports whether the rank has recently failed this very request.
func (s *Share) HasFailed(now time.Duration, fingerprint uint64) bool {
	return slices.ContainsFunc(s.failed[:], func(f failedRequest) bool { return f.fingerprint == fingerprint && now < f.until })
}

// Spent reports whether a failing rank has had its share of the requests for now. That share is at most what round
// robin over the candidates would give the rank, and shrinks as its failure rate exceeds the mean.
func (s *Share) Spent(meanFailureRate float64, candidates int) bool {
	excess := s.failureRate - meanFailureRate
	return excess > tolerance && float64(s.passedOver+1) < float64(candidates)*(1+shareSlope*excess)
}
