package misses

import (
	"math"
	"time"
)

// Prefill follows the tokens that miss, so a keeper compares the window's missed share with the model's usual one.
const (
	// usualTime is the time constant of the usual share.
	usualTime = 24 * time.Hour
	// A rise begins at a factor below 2, so that a doubling shows before it fills the window, and despite chance. It
	// ends at a lower one, so that the warning does not flicker.
	riseBegins, riseEnds = 1.6, 1.3
	// minRise is the least rise, as a share of the tokens.
	minRise = 0.02
	// Chance must not explain a rise. It must be usualDeviations standard deviations of the usual traffic, and
	// ownDeviations of the window's own, which one or two long prompts cannot be.
	usualDeviations, ownDeviations = 4, 2
	// minUsualQueries is the least evidence for the usual share.
	minUsualQueries = 2 * minStepQueries
)

// missedShare sums the tokens with a complete score, and those of them that missed. The products of each batch's two
// counts give the variance of their ratio.
type missedShare struct {
	tokens, missed                        float64
	tokenSquares, missedSquares, products float64
}

func (s *missedShare) addBatch(tokens, missed float64) {
	s.add(missedShare{tokens, missed, tokens * tokens, missed * missed, tokens * missed}, 1)
}

func (s *missedShare) add(o missedShare, weight float64) {
	s.tokens += weight * o.tokens
	s.missed += weight * o.missed
	s.tokenSquares += weight * o.tokenSquares
	s.missedSquares += weight * o.missedSquares
	s.products += weight * o.products
}

func (s *missedShare) value() float64 { return ratio(s.missed, s.tokens) }

// variancePerToken is the variance of the share in a period, multiplied by the period's tokens.
func (s *missedShare) variancePerToken() float64 {
	share := s.value()
	return ratio(max(s.missedSquares-2*share*s.products+share*share*s.tokenSquares, 0), s.tokens)
}

// missedShareOf adds to a period's exact counts what only its report shows.
func missedShareOf(t *tally, r *report) missedShare {
	s := t.share
	s.missed -= r.Unannounced * float64(r.PromptTokens)
	if r.OtherWorkerEstimated { // that loss comes in whole prompts
		lost := r.OtherWorker * float64(r.PromptTokens)
		s.missed += lost
		s.missedSquares += lost * ratio(float64(r.PromptTokens), float64(r.Queries))
	}
	return s
}

// rise describes a missed share that has about doubled.
type rise struct {
	From float64 `json:"from"`
	To   float64 `json:"to"`
	// UsualLosses has the usual share of the tokens that each cause takes.
	UsualLosses map[string]float64 `json:"usual_losses"`
}

// usual is the mean of the steps that have left a model's window. All sums decay with usualTime.
type usual struct {
	share                    missedShare
	seconds, queries, tokens float64
	losses                   map[string]float64 // in tokens, by cause; nil until the first step has left
	risen                    bool
}

// learn adds a step. It omits the first one, in which the caches may have been cold.
func (u *usual) learn(t *tally, r *report, length time.Duration) {
	if u.losses == nil {
		u.losses = map[string]float64{}
		return
	}
	// A mean of a few minutes would absorb a rise within minutes. This weight gives it the pace of a whole day's mean.
	weight := 1.0
	if u.risen {
		weight = min(u.seconds/usualTime.Seconds(), 1)
	}
	kept := math.Exp(-length.Seconds() / usualTime.Seconds())
	u.share.add(u.share, kept-1)
	u.share.add(missedShareOf(t, r), weight)
	u.seconds = kept*u.seconds + weight*length.Seconds()
	u.queries = kept*u.queries + weight*float64(r.Queries)
	u.tokens = kept*u.tokens + weight*float64(r.PromptTokens)
	for cause := range u.losses {
		u.losses[cause] *= kept
	}
	for _, f := range r.allMisses() {
		u.losses[f.cause] += weight * f.loss * float64(r.PromptTokens)
	}
}

// judge returns nil unless the window's missed share has risen.
func (u *usual) judge(window *tally, r *report) *rise {
	recent := missedShareOf(window, r)
	from, to := u.share.value(), recent.value()
	ofUsual := ratio(u.share.variancePerToken(), u.share.tokens)
	deviation := func(s *missedShare) float64 { return math.Sqrt(ratio(s.variancePerToken(), recent.tokens) + ofUsual) }
	byChance := max(usualDeviations*deviation(&u.share), ownDeviations*deviation(&recent))
	switch {
	case u.queries < minUsualQueries || r.Queries < minQueries || to-from < minRise:
		u.risen = false
	case u.risen:
		u.risen = to >= riseEnds*from
	default:
		u.risen = to >= riseBegins*from && to-from >= byChance
	}
	if !u.risen {
		return nil
	}
	found := &rise{From: from, To: min(to, 1), UsualLosses: map[string]float64{}}
	for cause, tokens := range u.losses {
		found.UsualLosses[cause] = ratio(tokens, u.tokens)
	}
	return found
}
