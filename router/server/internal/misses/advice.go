package misses

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/server/internal/reports"
)

// These are shares of the prompt tokens.
const (
	worthAdvice = 0.10 // a smaller loss is not named, unless it is one of several that have half of this
	severeLoss  = 0.25 // a smaller one is no collapse, unless hardly any hits are left
	ampleReuse  = 0.30 // with less held and no loss, the advice is about the prompts
	almostNone  = 0.01
)

// A collapse needs more queries than a cold fleet takes to cache a system prompt, and ends with the traffic.
const (
	minQueries = 100
	maxIdle    = time.Minute
)

// advise completes a keeper's report with what the routers have counted, and names the cause.
func advise(r report, routed reports.ModelTokens) api.ModelMisses {
	m := r.ModelMisses
	held := m.Outcomes.Held()
	if routed.Prompt > 0 {
		m.OtherWorker = min(float64(routed.OtherWorker)/float64(routed.Prompt), held)
		m.OtherWorkerEstimated = false
		m.Unscored = min(float64(routed.Unscored)/float64(routed.Prompt), 1)
	}
	m.HitRate = held - m.OtherWorker
	r.ModelMisses = m

	found := r.findings()
	m.Cause = found[0].cause
	var sentences []string
	proved := 0.0
	for _, f := range found {
		sentences = append(sentences, f.advice())
		if f.cause != api.CauseUnknown {
			proved += f.loss
		}
	}
	m.Advice = strings.Join(sentences, " ")
	current := m.Queries >= minQueries && m.IdleSeconds < seconds(maxIdle)
	severe := proved >= severeLoss && proved > m.HitRate
	// A change of varying length hides most of its cost, because it moves the later tokens within their blocks.
	nearlyAll := proved >= worthAdvice && proved > 3*m.HitRate
	m.Collapsed = current && proved > 0 && (held == 0 || severe || nearlyAll)
	round(&m)
	return m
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
	// Caches that keep nothing of what they have room for do not lack capacity.
	if o.Held() < almostNone && r.Fitting > almostNone && r.Fitting > max(o.Evicted/2, o.ChangedPrefix, r.Lost*2) {
		return []finding{{api.CauseNoMatch, r.Fitting, r.onNoMatch}}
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
	return []finding{r.withoutLoss(losses[0].loss)}
}

func (r *report) losses() []finding {
	losses := []finding{
		{api.CauseCapacity, r.forCapacity(), r.onCapacity},
		{api.CauseChangedPrefix, r.Outcomes.ChangedPrefix, r.onChangedPrefix},
		{api.CauseRouting, r.OtherWorker, r.onRouting},
		{api.CauseUnscored, r.Unscored * r.Unlimited, r.onUnscored}, // scores gain only what could hit
		{api.CauseUnknown, r.Lost, r.onLost},
		{api.CauseUnknown, r.Excluded, r.onExcluded},
	}
	if r.Hybrid {
		return append(losses, finding{api.CauseUnknown, r.Unexplained + r.Unstored, r.onCheckpoints})
	}
	return append(losses, finding{api.CauseUnknown, r.Unexplained, r.onUnexplained}, finding{api.CauseUnknown, r.Unstored, r.onUnstored})
}

// withoutLoss describes a model whose largest loss is too small to name.
func (r *report) withoutLoss(largest float64) finding {
	o := &r.Outcomes
	switch {
	case o.Unknown+largest >= severeLoss && o.Unknown > largest:
		return finding{cause: api.CauseUnknown, advice: r.onUnknown}
	case o.ChangedPrefix >= almostNone && r.MaybeChanged >= severeLoss:
		return finding{cause: api.CauseUnknown, advice: r.onMaybeChanged}
	case r.OtherWorkerEstimated && r.Unfollowed >= max(worthAdvice, o.Held()/2):
		return finding{cause: api.CauseUnknown, advice: r.onUnfollowed}
	case o.Held() >= ampleReuse:
		return finding{cause: api.CauseNone, advice: r.onHealth}
	case r.PromptTokens < 2*r.Queries*uint64(r.BlockSize):
		return finding{cause: api.CauseUnknown, advice: r.onShortPrompts}
	case o.Unknown > o.New:
		return finding{cause: api.CauseUnknown, advice: r.onUnknown}
	case r.SequenceHashes:
		return finding{cause: api.CauseUnknown, advice: r.onSequenceHashes}
	}
	return finding{cause: api.CauseNoReuse, advice: r.onNoReuse}
}

func (r *report) onCapacity() string {
	after := time.Duration(r.EvictedAfter.P50Seconds) * time.Second
	return fmt.Sprintf("The caches are too small: %s of the tokens were evicted before their next use about %v later, and %s.",
		percent(r.Outcomes.Evicted), max(after, time.Second), gainOfCapacity(&r.ModelMisses))
}

func (r *report) onChangedPrefix() string {
	more := ""
	if r.MaybeChanged >= worthAdvice {
		more = fmt.Sprintf(" (up to %s if the change varies in length)", percent(r.Outcomes.ChangedPrefix+r.MaybeChanged))
	}
	return fmt.Sprintf("Prompts change in tokens %d to %d, so %s of the tokens%s miss although they were sent before: "+
		"move what varies there, such as a timestamp, to the end.",
		*r.DivergesAt+1, *r.DivergesAt+uint64(r.BlockSize), percent(r.Outcomes.ChangedPrefix), more)
}

func (r *report) onMaybeChanged() string {
	return fmt.Sprintf("%s of the tokens are either new, or follow a change of varying length in tokens %d to %d: compare two prompts there.",
		percent(r.MaybeChanged), *r.DivergesAt+1, *r.DivergesAt+uint64(r.BlockSize))
}

func (r *report) onRouting() string {
	return fmt.Sprintf("Requests go to workers that lack their prefix, although another holds %s of the tokens: "+
		"let the router follow the scores, or add workers if the best ones are overloaded.", percent(r.OtherWorker))
}

func (r *report) onUnscored() string {
	return fmt.Sprintf("Routers got no scores for %s of the tokens: their logs say whether the tokenizer or the index fails.", percent(r.Unscored))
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
	if r.Unstored > r.Unexplained {
		other = "engines are still computing them"
	}
	return fmt.Sprintf("%s of the tokens were sent before and miss: either this hybrid model has no checkpoint where the prompts part, or %s.",
		percent(r.Unexplained+r.Unstored), other)
}

func (r *report) onUnexplained() string {
	return fmt.Sprintf("%s of the tokens were sent before and miss, although the caches have room for them: "+
		"either a query's candidates exclude their worker, or some workers lose them early or publish no events.", percent(r.Unexplained))
}

func (r *report) onUnstored() string {
	return fmt.Sprintf("%s of the tokens repeat a prompt of the last %d s that no worker has announced: "+
		"either engines are still computing it, or their events do not match.", percent(r.Unstored), storeSeconds)
}

func (*report) onUnfollowed() string {
	return "Either few misses are avoidable, or the router ignores the scores: too few prompts come a third time to show which."
}

func (r *report) onHealth() string {
	return fmt.Sprintf("Few misses are avoidable: unlimited caches would hit %s.", percent(r.Unlimited))
}

func (r *report) onShortPrompts() string {
	return fmt.Sprintf("Prompts average %d tokens, and only whole blocks of %d can hit: either they share little, or the blocks are too large.",
		r.PromptTokens/r.Queries, r.BlockSize)
}

func (r *report) onUnknown() string {
	if !r.Restarted {
		return fmt.Sprintf("%s of the tokens were either held or missed: the responses were partial, or are too few, so ask again later.",
			percent(r.Outcomes.Unknown))
	}
	return fmt.Sprintf("%s of the tokens are either new or were evicted: the last %v do not show which, so ask again later.",
		percent(r.Outcomes.Unknown), time.Duration(r.HistorySeconds)*time.Second)
}

func (r *report) onSequenceHashes() string {
	return fmt.Sprintf("%s of the tokens are either new or follow a changed prefix: sequence hashes do not show which, "+
		"so query by tokens or block hashes.", percent(r.Outcomes.New))
}

func (r *report) onNoReuse() string {
	return fmt.Sprintf("Prompts share little: %s of the tokens are new, so neither memory nor routing would gain much.", percent(r.Outcomes.New))
}

// gainOfCapacity names the smallest capacity that gains most of what any could.
func gainOfCapacity(m *api.ModelMisses) string {
	held := m.Outcomes.Held()
	point := m.Curve[len(m.Curve)-1]
	for _, p := range m.Curve {
		if p.Capacity > 1 && p.HitRate-held >= 0.75*(point.HitRate-held) {
			point = p
			break
		}
	}
	if point.HitRate-held < almostNone {
		return fmt.Sprintf("only more than %g times the capacity would keep them", m.Curve[len(m.Curve)-1].Capacity)
	}
	return fmt.Sprintf("%g times the capacity would hit %s instead of %s", point.Capacity, percent(point.HitRate), percent(held))
}

func percent(share float64) string { return fmt.Sprintf("%.0f %%", 100*share) }

// round keeps four digits of each share. It copies the curve, which other requests share.
func round(m *api.ModelMisses) {
	o := &m.Outcomes
	shares := []*float64{
		&o.Device, &o.Host, &o.Disk, &o.Pool, &o.Evicted, &o.ChangedPrefix, &o.New, &o.Unknown,
		&m.Error, &m.MaybeChanged, &m.OtherWorker, &m.Unscored, &m.HitRate, &m.Unlimited,
	}
	m.Curve = append([]api.CapacityRate{}, m.Curve...)
	for i := range m.Curve {
		shares = append(shares, &m.Curve[i].HitRate)
	}
	for _, share := range shares {
		*share = math.Round(*share*1e4) / 1e4
	}
}
