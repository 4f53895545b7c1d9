package policy

import (
	"cmp"
	"math"
	"time"
)

// The policy assumes the following shape for an engine's timing. Only the two scales are learned: token, the seconds
// to prefill one prompt token, and pass, the seconds of a forward pass of an empty batch.
//
//	prefill = token × prefillWork
//	a pass  = pass × (1 + context / contextPerPass) + token × requests
const (
	initialToken = 50e-6 // seconds
	initialPass  = 10e-3 // seconds
	// attentionTokens is the position in a prompt at which a token costs twice as much as the first, because of
	// attention.
	attentionTokens = 60_000
	// contextPerPass is the total context of a batch, in tokens, that doubles the duration of a pass.
	contextPerPass = 400_000
	// firstTokenPasses is the number of passes before a first token. It covers the rest of the pass that is under
	// way when the request arrives, and the request's own pass.
	firstTokenPasses = 1.5
	initialOutput    = 256 // tokens
)

const (
	// timingNoise is the delay, in seconds, that is attributed to the network and the API server instead of the
	// engine's speed. If all responses share a longer delay, that delay is learned as overhead. Otherwise ranks
	// with short prompts would seem slow.
	timingNoise = 0.05
	// maxError bounds the error that one sample can show to a factor of two, so that an outlier such as a slow
	// client has little influence.
	maxError = math.Ln2
	// After staleDrift samples that are far off in one direction, the earlier evidence describes another period, and
	// fades quickly.
	staleDrift = 4
	// Each of these memories is the number of samples that an estimate averages over.
	fleetMemory  = 64
	rankMemory   = 24
	outputMemory = 256
	// Each sample displaces at least minShare of an old sample, so that a factor with a small part in every
	// duration still follows a change.
	minShare = 0.25
	// A rank counts as exactly as fast as the fleet while their difference is within equalBand plus the noise of
	// the samples. The noise weighs more with fewer than half of rankMemory samples. The difference counts in full
	// from rampWidth beyond that band. Both constants are logarithms.
	equalBand = 0.15
	rampWidth = 0.15
	// rankPrior is the number of samples for which a new rank is believed to be as fast as the fleet.
	rankPrior = 3
	// maxFleetLog bounds the fleet's estimates to about 1,000 times the initial values.
	maxFleetLog = 7
	// maxRankLog bounds a rank's estimates to about 20 times the fleet's.
	maxRankLog = 3
	// A rank's estimates drift back to the fleet's by driftRate in each call of age. After staleAfter calls
	// without a sample, the faster staleRate applies, so that a rank which was slow gets requests again.
	driftRate  = 1.0 / 512
	staleRate  = 1.0 / 32
	staleAfter = 16
)

// prefillWork returns the cost of computing the prompt positions from..to-1. The unit is the cost of one token at
// position 0; later tokens cost more.
func prefillWork(from, to int) float64 {
	return float64(max(to-from, 0)) * (1 + float64(from+to)*(0.5/attentionTokens))
}

// estimate is a learned factor on a duration, stored as its logarithm.
type estimate struct {
	log      float64
	evidence float64 // the number of samples, each weighted by how much it depended on this factor
	drift    float64 // the recent samples that were far off, weighted likewise, and negative if they were early
}

// correct takes one step of a running regression. The argument share is the part of the predicted duration that
// this factor accounts for, and miss is the logarithm of the actual over the predicted duration.
func (e *estimate) correct(share, miss, prior, memory, bound float64) {
	switch {
	case math.Abs(miss) < maxError: // an estimate that is far off gains no evidence, and so keeps taking long steps
		e.evidence = min(e.evidence*(1-minShare/memory)+share*share, memory)
		e.drift -= share * e.drift / 2
	case math.Abs(e.drift) >= staleDrift && e.drift*miss > 0:
		e.evidence *= 1 - share/2
	default:
		e.drift += math.Copysign(share, miss)
	}
	e.log = min(max(e.log+share*miss/(e.evidence+prior), -bound), bound)
}

// excess returns the factor minus 1, or exactly 0 if noise can explain the difference. Even a difference of 1 %
// would sort the prompts by length among idle ranks, and that sorting would bias the ranks' next samples.
func (e *estimate) excess(noise float64) float32 {
	counted := (math.Abs(e.log) - equalBand - noise*math.Sqrt(max(rankMemory/2/(e.evidence+rankPrior), 1))) / rampWidth
	return float32(math.Expm1(e.log * min(max(counted, 0), 1)))
}

// misses describes the errors of the predicted durations on all ranks, as logarithms. A miss is an error of
// prediction here, not a cache miss.
type misses struct {
	prefill, decode commonMiss
	noise           average // the size of the error that remains without the common misses
	whole           average // the size of the error for responses that are not streamed
}

// commonMiss is the mean error that all ranks share. Each sample is weighted by how much it depended on one
// factor.
type commonMiss struct{ weighted, weight average }

// remove adds a sample, and returns the sample's error without the common part. The rest is the rank's own error.
func (c *commonMiss) remove(share, miss float64) float64 {
	weighted := c.weighted.add(share*miss, fleetMemory)
	weight := c.weight.add(share, fleetMemory)
	return miss - weighted/max(weight, 1e-9)
}

type speed struct{ prefill, decode estimate }

// seconds returns the fleet's durations of one prompt token and of one pass.
func (s *speed) seconds() (token, pass float64) {
	return initialToken * math.Exp(s.prefill.log), initialPass * math.Exp(s.decode.log)
}

// unfinishedShares returns the least share of a prefill that counts as backlog until the router sees the prefill
// end, for streams and for other responses.
//
// While the speed is unknown, the clock says nothing about a prefill's progress, so half of the prefill is
// expected to remain. The share falls with evidence of the speed. A response that is not streamed may be decoding
// already, so evidence of either speed lowers its share. That share also ends after outputMemory requests, because
// responses without usage never give evidence.
func (l *LoadBalancer) unfinishedShares() (streamed, unstreamed float64) {
	s := &l.fleet
	fresh := 1 - l.charged.samples/outputMemory
	return 1 / (2 + s.prefill.evidence), fresh / (2 + s.prefill.evidence + s.decode.evidence)
}

// seconds returns the best estimate of a rank's durations of one prompt token and of one pass.
func (l *LoadBalancer) seconds(k *Load) (token, pass float64) {
	token, pass = l.fleet.seconds()
	return token * math.Exp(k.speed.prefill.log), pass * math.Exp(k.speed.decode.log)
}

// overheadSeconds returns the part of every response's delay that is not the engine's work.
func (l *LoadBalancer) overheadSeconds() float64 { return timingNoise * math.Exp(l.overhead.log) }

// learn takes one sample of the equation elapsed = token × work + pass × passes. It corrects the fleet's speed and
// the rank's own factors. The delay of a first token mostly corrects token, and the rest of a stream mostly
// corrects pass. A response that is not streamed corrects both.
func (l *LoadBalancer) learn(k *Load, elapsed time.Duration, work, passes float64) {
	token, pass := l.seconds(k)
	overhead := l.overheadSeconds()
	predicted := token*work + pass*passes + overhead
	prefill := token * work / predicted
	decode := pass * passes / predicted
	miss := min(max(math.Log((elapsed.Seconds()+timingNoise)/predicted), -maxError), maxError)
	l.fleet.prefill.correct(prefill, miss, 1, fleetMemory, maxFleetLog)
	l.fleet.decode.correct(decode, miss, 1, fleetMemory, maxFleetLog)
	l.overhead.correct(overhead/predicted, miss, 1, fleetMemory, maxFleetLog)
	l.overhead.log = max(l.overhead.log, 0)
	// An error that all ranks share must not make the ranks seem different, so the common error is removed for
	// each factor. Otherwise the rank with the longest prompts would take an error of the fleet's prefill speed as
	// its own.
	prefillMiss := l.misses.prefill.remove(prefill, miss)
	decodeMiss := l.misses.decode.remove(decode, miss)
	k.speed.prefill.correct(prefill, prefillMiss, rankPrior, rankMemory, maxRankLog)
	k.speed.decode.correct(decode, decodeMiss, rankPrior, rankMemory, maxRankLog)
	noise := l.misses.noise.add(math.Abs(prefill*prefillMiss+decode*decodeMiss)/(prefill+decode), fleetMemory)
	k.unsampled = 0
	k.updateSlowdown(noise)
}

func (k *Load) updateSlowdown(noise float64) {
	k.slowerPrefill = k.speed.prefill.excess(noise)
	k.slowerDecode = k.speed.decode.excess(noise)
}

// ageSpeed moves the rank's speed estimates toward the fleet's.
func (k *Load) ageSpeed(noise float64) {
	if k.speed == (speed{}) {
		return
	}
	keep := 1 - driftRate
	k.unsampled++
	if k.unsampled > staleAfter {
		keep = 1 - staleRate
	}
	for _, e := range []*estimate{&k.speed.prefill, &k.speed.decode} {
		e.log = fade(e.log, keep)
		e.evidence = fade(e.evidence, keep)
	}
	k.updateSlowdown(noise)
}

// Forget drops what was learned about a rank. Call it when another engine takes over the rank's name.
func (k *Load) Forget() {
	k.speed = speed{}
	k.slots = slots{}
	k.capacity = capacity{}
	k.gauge = gauge{}
	k.quickest = 0
	k.streams = false
	k.overlap = 0
	k.held = average{}
	k.early = average{}
	k.SetPool(k.pool.presumed)
	k.slowerPrefill = 0
	k.slowerDecode = 0
}

// average is a running mean.
type average struct{ value, samples float64 }

// add returns the new mean over about the last memory samples.
func (a *average) add(x, memory float64) float64 {
	a.samples = min(a.samples+1, memory)
	a.value += (x - a.value) / a.samples
	return a.value
}

// meanOutput returns the expected length of a response, in tokens.
func (l *LoadBalancer) meanOutput() float64 { return cmp.Or(l.output.value, initialOutput) }
