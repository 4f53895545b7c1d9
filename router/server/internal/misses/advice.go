package misses

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/kvcluster/kvcluster/router/api"
)

// These are shares of the prompt tokens.
const (
	worthAdvice = 0.10 // a smaller loss is not named, unless it is one of several that have half of this
	severeLoss  = 0.25 // a smaller one is no collapse, unless hardly any hits are left
	ampleReuse  = 0.30 // with less held and no loss, the advice is about the prompts
	almostNone  = 0.01
	almostAll   = 0.90
)

const (
	// A collapse needs more queries than a cold fleet takes to cache a system prompt. A full window has these at any rate.
	minQueries = (windowSteps - 1) * minStepQueries
	// It ends with the traffic: after maxIdle, or after idleGaps times the mean gap if queries are rare.
	maxIdle  = time.Minute
	idleGaps = 10
	// Until a history has this age and these queries, it may not have seen a conversation return.
	youngHistory = time.Minute
	youngQueries = 10
)

// advise completes a keeper's report with the hit rate, and names the cause.
func advise(r report) api.ModelMisses {
	m := r.ModelMisses
	m.HitRate = r.best() - m.OtherWorker
	m.MaybeChanged = r.maybeChanged()

	findings := r.findings()
	m.Cause = findings[0].cause
	var sentences []string
	if r.Rise != nil {
		sentences = append(sentences, fmt.Sprintf("Misses rose from %s to %s of the tokens.", percent(r.Rise.From), percent(r.Rise.To)))
	}
	proved := 0.0
	for _, f := range findings {
		sentences = append(sentences, f.advice())
		if f.cause != api.CauseUnknown {
			proved += f.loss
		}
	}
	m.Advice = strings.Join(sentences, " ")
	if m.Queries >= minQueries && !isIdle(&m) {
		m.Collapsed = r.Rise != nil || takesMostHits(&m, proved)
		if r.Rise != nil {
			m.MissRise = r.Rise.To / max(r.Rise.From, almostNone)
		}
	}
	round(&m)
	return m
}

func isIdle(m *api.ModelMisses) bool {
	return m.IdleSeconds >= max(seconds(maxIdle), idleGaps*m.WindowSeconds/max(m.Queries, minQueries))
}

// takesMostHits reports whether a proved loss is a collapse, whatever the model's usual hit rate is.
func takesMostHits(m *api.ModelMisses, loss float64) bool {
	hits := m.HitRate + m.MaybeHeld
	if m.Cause == api.CauseNoMatch { // the scores are useless, even if the engines hit
		hits = m.Outcomes.Held()
	}
	severe := loss >= severeLoss && loss > hits
	// A change of varying length hides most of its cost, because it moves the later tokens within their blocks.
	nearlyAll := loss >= worthAdvice && loss > 3*hits
	return loss > 0 && (hits == 0 || severe || nearlyAll)
}

// finding is a cause, and the share of the tokens that it has cost.
type finding struct {
	cause  string
	loss   float64
	advice func() string
}

// findings returns the largest avoidable loss and those of at least half its size, or else what can be said about the rest.
func (r *report) findings() []finding {
	o := &r.Outcomes
	if r.Unscored >= almostAll {
		return []finding{{api.CauseUnscored, r.lostUnscored(), r.onUnscored}}
	}
	// Caches that keep nothing of what they have room for do not lack capacity.
	if o.Held() < almostNone && r.Fitting > almostNone && r.Fitting > max(o.Evicted/2, o.ChangedPrefix, r.Lost*2) {
		return []finding{{api.CauseNoMatch, r.Fitting, r.onNoMatch}}
	}
	young := r.HistorySeconds < seconds(youngHistory) || r.Queries < youngQueries
	noVerdict := []finding{{cause: api.CauseUnknown, advice: r.onYoungHistory}}
	if young && r.Restarted { // it has seen only the blocks that returned soonest
		return noVerdict
	}
	if grown := r.grownLosses(); len(grown) > 0 {
		return grown
	}
	losses := r.losses()
	slices.SortStableFunc(losses, func(a, b finding) int { return cmp.Compare(b.loss, a.loss) })
	named, sum := 0, 0.0
	for named < len(losses) && losses[named].loss >= max(losses[0].loss, worthAdvice)/2 {
		sum += losses[named].loss
		named++
	}
	if sum >= worthAdvice {
		return losses[:named]
	}
	if young {
		return noVerdict
	}
	return []finding{r.withoutLoss(losses[0].loss)}
}

// grownLosses returns the cause that has added most to a rise, and those that have added at least half as much.
func (r *report) grownLosses() []finding {
	if r.Rise == nil {
		return nil
	}
	growth := func(f finding) float64 { return f.loss - r.Rise.UsualLosses[f.cause] }
	largest := 0.0
	var grown []finding
	for _, f := range r.allMisses() {
		if f.loss > 0 && growth(f) > 0 {
			grown = append(grown, f)
			largest = max(largest, growth(f))
		}
	}
	grown = slices.DeleteFunc(grown, func(f finding) bool { return growth(f) < largest/2 })
	slices.SortStableFunc(grown, func(a, b finding) int { return cmp.Compare(growth(b), growth(a)) })
	for i, f := range grown {
		switch {
		case f.cause != api.CauseNoReuse:
		case r.DivergesAt != nil && r.MaybeChanged >= growth(f)/2:
			grown[i] = finding{api.CauseUnknown, f.loss, r.onMaybeChanged}
		case r.Outcomes.New < f.loss/2:
			grown[i] = finding{api.CauseUnknown, f.loss, r.onUnknown}
		case r.SequenceHashes:
			grown[i] = finding{api.CauseUnknown, f.loss, r.onSequenceHashes}
		}
	}
	return grown
}

// allMisses adds to the avoidable losses the tokens that the history has not seen before.
func (r *report) allMisses() []finding {
	o := &r.Outcomes
	unseen := o.New + o.Unknown - r.Unscored - r.Incomplete - r.Unheld - r.Excluded - r.Unstored
	return append(r.losses(), finding{api.CauseNoReuse, max(unseen, 0), r.onMoreNew})
}

// lostUnscored returns the hits that scores could have added. They gain only what could hit, and did not.
func (r *report) lostUnscored() float64 {
	possible := ratio(r.Outcomes.Held()+r.forCapacity(), 1-r.Unscored)
	return max(r.Unscored*possible-r.Unpredicted, 0)
}

func (r *report) losses() []finding {
	losses := []finding{
		{api.CauseCapacity, r.forCapacity(), r.onCapacity},
		{api.CauseChangedPrefix, r.Outcomes.ChangedPrefix, r.onChangedPrefix},
		{api.CauseRouting, r.OtherWorker, r.onRouting},
		{api.CauseUnscored, r.lostUnscored(), r.onUnscored},
		{api.CauseUnknown, r.Lost, r.onLost},
		{api.CauseUnknown, r.Excluded, r.onExcluded},
	}
	if r.Hybrid {
		return append(losses, finding{api.CauseUnknown, r.Unexplained + r.Unstored + r.Unheld, r.onCheckpoints})
	}
	return append(losses,
		finding{api.CauseUnknown, r.Unexplained, r.onUnexplained},
		finding{api.CauseUnknown, r.Unstored, r.onUnstored},
		finding{api.CauseUnknown, r.Unheld, r.onUnheld})
}

// withoutLoss describes a model whose largest loss is too small to name.
func (r *report) withoutLoss(largest float64) finding {
	o := &r.Outcomes
	unknown := o.Unknown - r.Unscored
	switch {
	case unknown+largest >= severeLoss && unknown > largest:
		return finding{cause: api.CauseUnknown, advice: r.onUnknown}
	case o.ChangedPrefix >= almostNone && r.MaybeChanged >= severeLoss:
		return finding{cause: api.CauseUnknown, advice: r.onMaybeChanged}
	case r.OtherWorkerEstimated && r.Unfollowed >= max(worthAdvice, o.Held()/2):
		return finding{cause: api.CauseUnknown, advice: r.onUnfollowed}
	case r.best() >= ampleReuse:
		return finding{cause: api.CauseNone, advice: r.onHealth}
	case r.PromptTokens < 2*r.Queries*uint64(r.BlockSize):
		return finding{cause: api.CauseUnknown, advice: r.onShortPrompts}
	case unknown > o.New:
		return finding{cause: api.CauseUnknown, advice: r.onUnknown}
	case r.SequenceHashes:
		return finding{cause: api.CauseUnknown, advice: r.onSequenceHashes}
	}
	return finding{cause: api.CauseNoReuse, advice: r.onNoReuse}
}

func (r *report) onCapacity() string {
	after := time.Duration(r.EvictedAfter.P50Seconds) * time.Second
	return fmt.Sprintf("The caches are too small: %s of the tokens were evicted before their next use about %v later, and %s. "+
		"To add host memory, see docs/engines.md#host-tier.",
		percent(r.Outcomes.Evicted), max(after, time.Second), r.gainOfCapacity())
}

func (r *report) onRouting() string {
	return fmt.Sprintf("Requests go to workers that lack their prefix, although another holds %s of the tokens: "+
		"let the router follow the scores, or add workers if the best ones are overloaded.", percent(r.OtherWorker))
}

func (r *report) onUnscored() string {
	return fmt.Sprintf("Routers got no scores for %s of the tokens: the response header X-Kvcluster-Basis says why.", percent(r.Unscored))
}

func (r *report) onNoMatch() string {
	if r.Hybrid {
		return "Prompts repeat, but never match a cached block: either this hybrid model has no checkpoint where they part, " +
			"or clients do not use the workers' tokenizer, block size, adapter and salt."
	}
	return "Prompts repeat, but never match a cached block: check that the workers publish KV events, " +
		"and that clients use their tokenizer, block size, adapter and salt."
}

func (r *report) onLost() string {
	return fmt.Sprintf("%s of the tokens were either lost when workers restarted, reset their caches or left, or were evicted: ask again later.", percent(r.Lost))
}

func (r *report) onExcluded() string {
	return fmt.Sprintf("%s of the tokens were sent before with other candidates, and miss: "+
		"either the gateway's candidates exclude the worker that got them, or that worker has lost them.", percent(r.Excluded))
}

func (r *report) onCheckpoints() string {
	other := "the caches are too small"
	if r.Unstored > r.Unexplained+r.Unheld {
		other = "engines are still computing them"
	}
	return fmt.Sprintf("%s of the tokens were sent before and miss: either this hybrid model has no checkpoint where the prompts part, or %s.",
		percent(r.Unexplained+r.Unstored+r.Unheld), other)
}

func (r *report) onUnexplained() string {
	return fmt.Sprintf("%s of the tokens were sent before and miss, although the caches have room for them: "+
		"either a query's candidates exclude their worker, or some workers lose them early or publish no events.", percent(r.Unexplained))
}

func (r *report) onUnstored() string {
	return fmt.Sprintf("%s of the tokens repeat a prompt of the last %d s that no worker has announced: "+
		"either engines are still computing it, or their events do not match.", percent(r.Unstored), storeSeconds)
}

func (r *report) onUnheld() string {
	return fmt.Sprintf("%s of the tokens were queried, but no worker has stored them: "+
		"either engines refuse those requests, or compute other tokens, as with images or another tokenizer.", percent(r.Unheld))
}

func (*report) onYoungHistory() string {
	return fmt.Sprintf("The history is too young for a verdict: that needs %d s and %d queries.", seconds(youngHistory), youngQueries)
}

func (r *report) onMoreNew() string {
	return fmt.Sprintf("Prompts share less than usual: %s of the tokens are new, so look for new traffic, or for a salt that changes.",
		percent(r.Outcomes.New)) + r.onUnsketched()
}

func (*report) onUnfollowed() string {
	return "Either few misses are avoidable, or the router ignores the scores: too few prompts come a third time to show which."
}

func (r *report) onHealth() string {
	return fmt.Sprintf("Few misses are avoidable: unlimited caches would hit %s.", percent(r.Unlimited)) + r.onUnsketched()
}

func (r *report) onShortPrompts() string {
	return fmt.Sprintf("Prompts average %d tokens, and only whole blocks of %d can hit: either they share little, or the blocks are too large.",
		r.PromptTokens/r.Queries, r.BlockSize)
}

func (r *report) onUnknown() string {
	unknown := r.Outcomes.Unknown - r.Unscored
	switch {
	case r.Incomplete > unknown/2:
		return fmt.Sprintf("%s of the tokens had no complete score: either the responses were partial, "+
			"or the scores end at an image (vLLM needs --enable-scale-out).", percent(r.Incomplete))
	case r.Unheld > unknown/2:
		return r.onUnheld()
	case !r.Restarted:
		return fmt.Sprintf("%s of the tokens have too few samples to show why they miss, so ask again later.", percent(unknown))
	}
	return fmt.Sprintf("%s of the tokens are either new or were evicted: the last %v do not show which, so ask again later.",
		percent(unknown), time.Duration(r.HistorySeconds)*time.Second)
}

func (r *report) onSequenceHashes() string {
	return fmt.Sprintf("%s of the tokens are either new or follow a changed prefix: sequence hashes do not show which, "+
		"so query by tokens or block hashes.", percent(r.Outcomes.New))
}

func (r *report) onNoReuse() string {
	return fmt.Sprintf("Prompts share little: %s of the tokens are new, so neither memory nor routing would gain much.",
		percent(r.Outcomes.New)) + r.onUnsketched()
}

// gainOfCapacity names the smallest capacity that gains most of what any could.
func (r *report) gainOfCapacity() string {
	held := r.best()
	point := r.Curve[len(r.Curve)-1]
	for _, p := range r.Curve {
		if p.Capacity > 1 && p.HitRate-held >= 0.75*(point.HitRate-held) {
			point = p
			break
		}
	}
	if point.HitRate-held < almostNone {
		if r.Restarted {
			return "the history is too short to show what more capacity would gain"
		}
		return fmt.Sprintf("only more than %g times the capacity would keep them", r.Curve[len(r.Curve)-1].Capacity)
	}
	return fmt.Sprintf("%g times the capacity would hit %s instead of %s", point.Capacity, percent(point.HitRate), percent(held))
}

func percent(share float64) string { return fmt.Sprintf("%.0f %%", 100*share) }

// round keeps four digits of each share. It copies the curve, which other requests share.
func round(m *api.ModelMisses) {
	o := &m.Outcomes
	shares := []*float64{
		&o.Device, &o.Host, &o.Disk, &o.Pool, &o.Evicted, &o.ChangedPrefix, &o.New, &o.Unknown,
		&m.Error, &m.MaybeChanged, &m.OtherWorker, &m.Pulled, &m.Unscored, &m.HitRate, &m.MaybeHeld, &m.MissRise, &m.Unlimited,
	}
	m.Curve = append([]api.CapacityRate{}, m.Curve...)
	for i := range m.Curve {
		shares = append(shares, &m.Curve[i].HitRate)
	}
	for _, share := range shares {
		*share = math.Round(*share*1e4) / 1e4
	}
}
