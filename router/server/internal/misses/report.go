package misses

import (
	"math"
	"time"

	"github.com/kvcluster/kvcluster/router/api"
)

// report is what a keeper tells all nodes about a model. It lacks the hit rate and the advice.
type report struct {
	api.ModelMisses
	Level uint8 `json:"level"` // that the nodes sample at
	// Fitting is the share that was repeated and missed, although the caches had the capacity to keep it or never held it.
	Fitting float64 `json:"fitting"`
	// Unstored is the share that repeated a prompt which an engine may still have been computing.
	Unstored float64 `json:"unstored"`
	// Excluded is the part of the unknown tokens that were sent before with other candidates.
	Excluded float64 `json:"excluded"`
	// Lost is the part of the evicted tokens that restarts, resets and removals of ranks explain. Unexplained is the
	// part that neither they nor the capacity do.
	Lost        float64 `json:"lost"`
	Unexplained float64 `json:"unexplained"`
	Hybrid      bool    `json:"hybrid"`
	// Unfollowed is the held share of which no later use has shown whether the chosen rank had it.
	Unfollowed float64 `json:"unfollowed"`
	// These are parts of the unknown tokens. Incomplete ones follow a score that may be too low. Unheld ones belong to
	// prompts that no worker has stored.
	Incomplete float64 `json:"incomplete"`
	Unheld     float64 `json:"unheld"`
	// Unpredicted is the share that the engines have hit beyond the best score. Unannounced is the part of it that
	// complete scores lacked, as with a tier that publishes no events.
	Unpredicted float64 `json:"unpredicted"`
	Unannounced float64 `json:"unannounced"`
	Rise        *rise   `json:"rise,omitempty"`
	// Unsketched is the part of the new tokens that may have been sent before, because queries had no sketch.
	Unsketched float64 `json:"unsketched"`

	received time.Time
}

// capacities are the points of the curve.
var capacities = []float64{0.5, 1, 2, 4, 8}

// report describes the window, and adds the tokens since the last report to m.counted.
func (m *model) report(now time.Time) report {
	w := m.window()
	causes, _ := w.causes(m.isBlind(now), m.hybrid)
	addOutcomes(&m.counted, &m.uncounted, &causes, 1)
	m.uncounted = totals{}

	r := m.describe(w, now)
	r.Rise = m.usual.judge(w, &r)
	r.Level = m.history.keptLevel
	r.WindowSeconds = seconds(m.lastQuery.Sub(m.steps[0].began) + batchEvery)
	r.IdleSeconds = seconds(now.Sub(m.lastQuery))
	r.HistorySeconds = seconds(min(now.Sub(m.history.began), maxHistory))
	r.Restarted = m.isRestarted(now)
	return r
}

// describe returns the shares and the curve of a period.
func (m *model) describe(w *tally, now time.Time) (r report) {
	tokens := float64(w.tokens())
	causes, unheld := w.causes(m.isBlind(now), m.hybrid)
	r.Queries = w.Queries
	r.PromptTokens = w.tokens()
	r.BlockSize = m.blockSize
	r.CachedTokens = uint64(m.capacity) * uint64(m.blockSize)
	r.SequenceHashes = w.Opaque > w.Missed/2
	addOutcomes(&r.Outcomes, &w.totals, &causes, ratio(1, tokens))

	missed := ratio(float64(w.Missed), tokens)
	sampled := w.rare() + w.frequent
	r.Fitting = missed * ratio(w.fitting, sampled)
	r.Unstored = missed * ratio(w.unstored, sampled)
	r.Excluded = missed * ratio(w.excluded, sampled)
	r.Unheld = missed * unheld
	ofSamples := w.samplingError(m.blockSize)
	_, ofScans := w.frequentShare()
	ofReplies := ratio(w.evictedReplies(), sampled) // they are only inferred
	r.Error = missed * min(math.Hypot(ofSamples, ofScans)+ofReplies+ratio(w.misjudged, sampled), 1)
	if r.Outcomes.Evicted > 0 {
		r.EvictedAfter = &api.Ages{P50Seconds: w.evictedAfter.quantile(0.5), P90Seconds: w.evictedAfter.quantile(0.9)}
	}
	r.describeChanges(w, &causes)

	perBlock := ratio(float64(m.blockSize), tokens)
	r.OtherWorker = min(w.misrouted()*perBlock, r.Outcomes.Held())
	r.OtherWorkerEstimated = true
	r.Unfollowed = max(w.contested-maxUsesPerResult*w.followed, 0) * perBlock
	r.addRouted(w)
	r.Hybrid = m.hybrid
	r.Lost = r.Outcomes.Evicted * ratio(min(w.acrossLoss, w.exposed), w.evictedAt.total())
	capacity := w.effectiveCapacity(m.capacity)
	if early := m.missedEarly(w); early > 0 {
		r.Unexplained = max(r.Outcomes.Evicted*early-r.Lost, 0)
		capacity = m.capacity // the reuse distances do not show it
	}
	r.Curve = w.curve(r.best(), r.forCapacity(), capacity, perBlock)
	r.Unlimited = r.best() + r.forCapacity()
	return r
}

// addRouted adds what proxies and pickers have counted, and so what the engines have said about the unknown tokens.
func (r *report) addRouted(w *tally) {
	routed, tokens := &w.routed, float64(w.tokens())
	if routed.Prompt > 0 {
		r.OtherWorker = min(float64(routed.OtherWorker)/float64(routed.Prompt), r.Outcomes.Held())
		r.OtherWorkerEstimated = false
		r.Pulled = min(float64(routed.Pulled)/float64(routed.Prompt), r.Outcomes.Held()-r.OtherWorker)
	}
	r.Unscored = ratio(float64(routed.Unscored), tokens)
	r.Incomplete = ratio(float64(w.Unknown-routed.Unscored), tokens)
	unseen := r.Unscored + r.Incomplete + r.Unheld
	all := max(float64(routed.Prompt), tokens) // only the engines count the tokens of an image
	r.Unpredicted = min(ratio(float64(routed.Unpredicted), all), 1-r.Outcomes.Held())
	r.Unannounced = max(r.Unpredicted-unseen, 0)
	unreported := 1 - ratio(float64(routed.ReportedPrompt), all)
	// The responses without a count may have hit as much beyond their scores as the others.
	ifAlike := min(ratio(float64(routed.Unpredicted), float64(routed.ReportedPrompt)), 1-r.Outcomes.Held())
	r.MaybeHeld = max(min(unseen*unreported, unseen-r.Unpredicted), min(ifAlike*unreported, ifAlike-r.Unpredicted), 0)
}

// best returns the hit rate of the best workers, as far as the scores and the engines have shown it.
func (r *report) best() float64 { return r.Outcomes.Held() + r.Unpredicted }

// forCapacity returns the share that larger caches would have kept.
func (r *report) forCapacity() float64 {
	return max(r.Outcomes.Evicted-r.Lost-r.Unexplained-r.Unannounced, 0)
}

// missedEarly returns the part of the evicted blocks that were missed too soon for a lack of capacity, or else 0.
//
// A distance below half of the caches is no proof alone, because they also hold copies, and output that is never sent
// again. So older blocks must have been held. A hybrid model is exempt, because it holds blocks that it cannot reuse.
func (m *model) missedEarly(t *tally) float64 {
	if !m.evicting {
		return 1
	}
	const fewOlder = 0.05 // of the evicted blocks
	evicted := t.evictedAt.total()
	early := t.evictedAt.below(m.capacity / 2)
	reach := t.heldAt.quantile(1 - ratio(fewOlder*evicted, t.heldAt.total()))
	if early <= evicted/2 || !m.hybrid && t.evictedAt.below(reach) <= evicted/2 {
		return 0
	}
	return early / evicted
}

func seconds(d time.Duration) uint64 { return uint64(max(d, 0) / time.Second) }

// ratio returns 0 if the whole is 0.
func ratio(part, whole float64) float64 {
	if whole <= 0 {
		return 0
	}
	return part / whole
}

// maxUsesPerResult is how many uses of contested blocks a chat of three turns has for each whose result shows, with a margin.
const maxUsesPerResult = 4

// misrouted estimates the held blocks that the chosen rank lacked. A few results, as of a system prompt that spreads, say
// nothing about the other uses.
func (t *tally) misrouted() float64 {
	return min(ratio(t.gained, t.followed), 1) * min(t.contested, maxUsesPerResult*t.followed)
}

// rare returns the missed blocks that were not among the frequent ones.
func (t *tally) rare() float64 {
	return t.evicted + t.changed + t.excluded + t.unstored + t.unheld + t.unseen
}

// samplingError returns the error of a cause's share of the missed blocks.
//
// The variance assumes that each miss is sampled on its own. But all misses of one block are sampled together or not at
// all, which matters if a few blocks make up most misses. The samples then stand for far more or fewer blocks than the
// exact total has, and that difference may belong to any cause.
func (t *tally) samplingError(blockSize uint32) float64 {
	if t.variance == 0 { // every block is a sample
		return 0
	}
	// Two standard deviations of a share of one half, which has the largest.
	independent := ratio(math.Sqrt(t.variance), t.rare()+t.frequent)
	frequent, _ := t.frequentShare()
	rare := (1 - frequent) * float64(t.Missed/uint64(blockSize))
	unexplained := (1 - frequent) * ratio(math.Abs(t.rare()-rare), max(t.rare(), rare))
	if unexplained <= 2*independent { // chance explains it
		return independent
	}
	return independent + unexplained
}

// maxReplies bounds the replies per block of the turn before them. More held blocks that no query has shown come from
// traffic that the index does not see.
const maxReplies = 2

// evictedReplies estimates the unseen blocks that an engine had generated. The evicted turns have as long replies as the
// held ones.
func (t *tally) evictedReplies() float64 {
	return min(t.evictedAgain*min(ratio(t.heldReplies, t.heldAgain), maxReplies), t.unseen)
}

// frequentShare is scans.frequentShare, unless every block is a sample.
func (t *tally) frequentShare() (share, margin float64) {
	if sampled := t.rare() + t.frequent; t.variance == 0 && sampled > 0 {
		return t.frequent / sampled, 0
	}
	return t.Scans.frequentShare()
}

// causes returns the parts of totals.Missed. The scans tell how many of those blocks were frequent, and the samples
// divide that group and the rest. unheld is the part of the unknown ones that no worker has stored.
func (t *tally) causes(blind, hybrid bool) (c api.Outcomes, unheld float64) {
	frequent, _ := t.frequentShare()
	c.Evicted = frequent * ratio(t.frequentEvicted, t.frequent)
	unheld = frequent * ratio(t.frequentUnheld, t.frequent)
	c.ChangedPrefix = max(frequent-c.Evicted-unheld, 0)
	if t.rare() == 0 {
		c.Unknown = 1 - frequent + unheld
		return t.withChanges(c, unheld), unheld
	}
	perBlock := (1 - frequent) / t.rare()
	replies := t.evictedReplies()
	c.Evicted += (t.evicted + replies) * perBlock
	c.ChangedPrefix += t.changed * perBlock
	c.Unknown = t.excluded * perBlock
	if hybrid { // it misses a computed prefix too, if that ends without a checkpoint
		c.Unknown += t.unstored * perBlock
	} else {
		c.New = t.unstored * perBlock
	}
	unheld += t.unheld * perBlock
	unseen := (t.unseen - replies) * perBlock
	if !hybrid { // its reads end at a checkpoint
		// The followed prompts also show the blocks that no worker has stored after their first query.
		uncomputed := min(max(ratio(float64(t.Unfound), float64(t.Sought))-unheld, 0), unseen)
		unheld += uncomputed
		unseen -= uncomputed
	}
	c.Unknown += unheld
	if blind {
		c.Unknown += unseen
	} else {
		c.New += unseen
	}
	return t.withChanges(c, unheld), unheld
}

// addOutcomes adds the totals to sum, multiplied by scale.
func addOutcomes(sum *api.Outcomes, t *totals, causes *api.Outcomes, scale float64) {
	missed := float64(t.Missed) * scale
	for tier, held := range [numTiers]*float64{&sum.Device, &sum.Host, &sum.Disk, &sum.Pool} {
		*held += float64(t.Held[tier]) * scale
	}
	sum.Evicted += missed * causes.Evicted
	sum.ChangedPrefix += missed * causes.ChangedPrefix
	sum.New += missed*causes.New + float64(t.New)*scale
	sum.Unknown += missed*causes.Unknown + float64(t.Unknown)*scale
}

// effectiveCapacity returns the reuse distance that best separates held blocks from evicted ones. It is less than what
// the workers hold, because that includes replies and the blocks that several of them have. Where the samples allow
// several distances, it is the largest.
func (t *tally) effectiveCapacity(held float64) (best float64) {
	wrong, least := 0.0, 0.0 // blocks on the wrong side, relative to a capacity of 0
	for bucket := 0; lowestOf(bucket) < held; bucket++ {
		wrong += t.evictedAt.at(bucket) - t.heldAt.at(bucket)
		if wrong <= least {
			least = wrong
			best = min(lowestOf(bucket+1), held)
		}
	}
	return best
}

// curve moves the measured hit rate by the uses whose distance lies between today's capacity and the other one.
// evicted is the most that it can gain, and perBlock the share of one block.
func (t *tally) curve(held, evicted, capacity, perBlock float64) (points []api.CapacityRate) {
	below := func(limit float64) float64 { return t.heldAt.below(limit) + t.evictedAt.below(limit) }
	for _, factor := range capacities {
		between := below(factor*capacity) - below(capacity)
		change := max(between*perBlock, -held)
		if factor > 1 {
			change = evicted * min(ratio(between, t.evictedAt.total()), 1)
		}
		points = append(points, api.CapacityRate{Capacity: factor, HitRate: held + change})
	}
	return points
}
