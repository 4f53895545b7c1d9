package policy

import (
	"cmp"
	"math"
	"time"
)

// The assumed shape of an engine's timing. Only its two scales, token and pass, are learned:
//
//	prefill = token × prefillWork
//	a pass  = pass × (1 + context / contextPerPass) + token × requests
const (
	initialToken = 50e-6 // seconds
	initialPass  = 10e-3 // seconds
	// attentionTokens is the position at which a prompt token costs twice as much as the first.
	attentionTokens = 60_000
	// contextPerPass is the context of a batch that doubles the duration of a pass.
	contextPerPass = 400_000
	// firstTokenPasses covers the pass under way at a request's arrival, and its own.
	firstTokenPasses = 1.5
	initialOutput    = 256 // tokens
)

const (
	// timingNoise keeps the network and the API server from counting as engine speed, in seconds.
	// A longer delay that all responses share is learned, or else ranks with short prompts would seem slow.
	timingNoise = 0.05
	// maxError bounds the influence of one sample, such as a slow client's, to a factor of two.
	maxError = math.Ln2
	// The memories are the numbers of samples that an estimate averages over.
	fleetMemory  = 64
	rankMemory   = 24
	outputMemory = 256
	// A sample displaces at least minShare of an old one, so that a factor with a small part in
	// every sample still follows a change.
	minShare = 0.25
	// A rank counts as equal to the fleet within equalBand plus the noise of the samples, which
	// weighs more below half of rankMemory. Its difference counts in full from rampWidth beyond
	// that. Both are logarithms.
	equalBand = 0.15
	rampWidth = 0.15
	// rankPrior is the number of samples for which a new rank is believed to be as fast as the fleet.
	rankPrior = 3
	// maxFleetLog bounds the fleet's estimates to about 1,000 times the initial values.
	maxFleetLog = 7
	// maxRankLog bounds a rank's estimates to about 20 times the fleet's.
	maxRankLog = 3
	// A rank's estimates drift back to the fleet's at driftRate per call of age. staleRate applies
	// after staleAfter calls without a sample, so that a rank which was slow gets another try.
	driftRate  = 1.0 / 512
	staleRate  = 1.0 / 32
	staleAfter = 16
)

// prefillWork returns the cost of the prompt positions from..to-1, in tokens at position 0.
func prefillWork(from, to int) float64 {
	return float64(max(to-from, 0)) * (1 + float64(from+to)*(0.5/attentionTokens))
}

// estimate is the logarithm of a factor on a duration.
type estimate struct {
	log      float64
	evidence float64 // samples, each weighted by how much it depended on this factor
}

// correct takes one step of a running regression. The factor caused a share of the predicted
// duration, and the logarithm of actual over predicted was miss.
func (e *estimate) correct(share, miss, prior, memory, bound float64) {
	if math.Abs(miss) < maxError { // an estimate that is far off keeps its long steps
		e.evidence = min(e.evidence*(1-minShare/memory)+share*share, memory)
	}
	e.log = min(max(e.log+share*miss/(e.evidence+prior), -bound), bound)
}

// excess returns the factor minus 1, or exactly 0 for a difference that noise explains. Even 1 %
// would sort the prompts by length among idle ranks, and that sorting biases their next samples.
func (e *estimate) excess(noise float64) float32 {
	counted := (math.Abs(e.log) - equalBand - noise*math.Sqrt(max(rankMemory/2/(e.evidence+rankPrior), 1))) / rampWidth
	return float32(math.Expm1(e.log * min(max(counted, 0), 1)))
}

// misses describes the errors of the predicted durations on all ranks, as logarithms.
type misses struct {
	prefill, decode commonMiss
	noise           average // of what remains without the common misses, as a magnitude
	whole           average // of responses that are not streamed, as a magnitude
}

// commonMiss is the mean miss of the samples, each weighted by how much it depended on one factor.
type commonMiss struct{ weighted, weight average }

// remove adds a sample, and returns the part of its miss that is the rank's own.
func (c *commonMiss) remove(share, miss float64) float64 {
	weighted := c.weighted.add(share*miss, fleetMemory)
	weight := c.weight.add(share, fleetMemory)
	return miss - weighted/max(weight, 1e-9)
}

type speed struct{ prefill, decode estimate }

// seconds returns the fleet's token and pass.
func (s *speed) seconds() (token, pass float64) {
	return initialToken * math.Exp(s.prefill.log), initialPass * math.Exp(s.decode.log)
}

// unfinishedShares returns the least share of a prefill that counts until its end is seen. At an
// unknown speed the clock says nothing about its progress, so half is expected to remain. A response that
// is not streamed may be decoding already, so evidence of either speed lowers its share. That share
// ends after outputMemory requests, because responses without usage never give evidence.
func (l *Ledger) unfinishedShares() (streamed, unstreamed float64) {
	s := &l.fleet
	fresh := 1 - l.charged.samples/outputMemory
	return 1 / (2 + s.prefill.evidence), fresh / (2 + s.prefill.evidence + s.decode.evidence)
}

// seconds returns the best estimate of a rank's token and pass.
func (l *Ledger) seconds(k *Load) (token, pass float64) {
	token, pass = l.fleet.seconds()
	return token * math.Exp(k.speed.prefill.log), pass * math.Exp(k.speed.decode.log)
}

// overheadSeconds returns the part of every response's delay that is not the engine's work.
func (l *Ledger) overheadSeconds() float64 { return timingNoise * math.Exp(l.overhead.log) }

// learn takes the sample elapsed = token × work + pass × passes. It corrects the fleet's speed and
// the rank's own factors. A first token mostly corrects token and
// the rest of a stream mostly pass; a response that is not streamed corrects both.
func (l *Ledger) learn(k *Load, elapsed time.Duration, work, passes float64) {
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
	// An error that all ranks share must not set them apart. It is removed for each factor, or else
	// the rank with the longest prompts would take an error of the fleet's prefill speed as its own.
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

// ageSpeed moves the rank's estimates toward the fleet's.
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

// Forget drops what was learned about a rank, because another engine now serves it.
func (k *Load) Forget() {
	k.speed = speed{}
	k.slots = slots{}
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
func (l *Ledger) meanOutput() float64 { return cmp.Or(l.output.value, initialOutput) }
