package policy

import "math"

const (
	// A fit needs minFitSamples. It ends after maxFitSamples, unless it has replaced the speeds by then.
	minFitSamples = 6
	maxFitSamples = 128
	// The first samples come from a burst, and their prefill work was estimated with wrong speeds. So a fit remembers only
	// the last fitMemoryShare of its samples, and at most outputMemory.
	fitMemoryShare = 1.0 / 8
	// A fit counts only if the standard error of each speed is below maxFitError of that speed.
	maxFitError = 0.5
	// Passes are counted, but the prefills of other requests are estimated, and a fit takes the error of that estimate for
	// slow passes. So a fit counts only if a pass takes at least minFitPass seconds, and passes explain minFitShare of the
	// durations.
	minFitPass  = 4 * initialPass
	minFitShare = 2.0 / 3
)

// fit finds both speeds at once, from the first responses that are not streamed. Such a response does not show which
// speed was wrong, so learn blames the one that it believes to matter most. If passes are far slower than initialPass, it
// blames the prefills, and would take hundreds of responses to undo that.
//
// The fields from n on are the fading sums for a least-squares solution of token × w + pass × p = 1, where w and p are a response's
// prefill work and passes for each second of its duration.
type fit struct {
	samples             int
	counted             bool // a result has replaced the speeds
	n, w, p, ww, wp, pp float64
}

// add takes a sample, and returns the speeds if the samples determine them.
func (f *fit) add(seconds, work, passes float64) (token, pass float64, ok bool) {
	if f.samples >= maxFitSamples && !f.counted || seconds <= 0 {
		return 0, 0, false
	}
	w, p := work/seconds, passes/seconds
	kept := 1 - 1/min(minFitSamples+fitMemoryShare*float64(f.samples), outputMemory)
	f.samples++
	f.n = kept*f.n + 1
	f.w = kept*f.w + w
	f.p = kept*f.p + p
	f.ww = kept*f.ww + w*w
	f.wp = kept*f.wp + w*p
	f.pp = kept*f.pp + p*p
	determinant := f.ww*f.pp - f.wp*f.wp
	if f.samples < minFitSamples || determinant < 0.01*f.ww*f.pp { // the requests are too much alike
		return 0, 0, false
	}
	token = (f.w*f.pp - f.p*f.wp) / determinant
	pass = (f.p*f.ww - f.w*f.wp) / determinant
	variance := max(f.n-token*f.w-pass*f.p, 0) / (f.n - 2)
	tokenError := math.Sqrt(variance * f.pp / determinant)
	passError := math.Sqrt(variance * f.ww / determinant)
	switch {
	case tokenError >= maxFitError*token:
		return 0, 0, false
	case pass < minFitPass || pass*f.p < minFitShare*f.n: // these samples take back an earlier result
		return token, max(pass, initialPass), f.counted
	}
	ok = passError < maxFitError*pass
	f.counted = f.counted || ok
	return token, pass, ok
}

// fitSpeeds corrects the fleet's speeds by a response that was not streamed. Streams show each speed by itself, so a
// rank that has had one needs no fit. The arguments work and passes are as in learn.
func (l *LoadBalancer) fitSpeeds(k *Load, seconds, work, passes float64) {
	if k.streams {
		return
	}
	if token, pass, ok := l.fit.add(seconds, work, passes); ok {
		l.fleet.prefill.log = min(max(math.Log(token/initialToken), -maxFleetLog), maxFleetLog)
		l.fleet.decode.log = min(max(math.Log(pass/initialPass), -maxFleetLog), maxFleetLog)
	}
}
