package misses

import (
	"fmt"
	"math"
	"time"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/server/internal/reports"
)

// These are shares of the prompt tokens.
const (
	worthAdvice = 0.10 // a smaller loss is not named
	severeLoss  = 0.25 // a smaller one is no collapse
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

	var loss float64
	m.Cause, loss = mainCause(&m, r.Fitting)
	m.Advice = adviceFor(&m)
	current := m.Queries >= minQueries && m.IdleSeconds < seconds(maxIdle)
	m.Collapsed = current && (held == 0 || loss >= severeLoss && loss > m.HitRate)
	round(&m)
	return m
}

// mainCause returns the largest avoidable loss, or else what can be said about the rest.
func mainCause(m *api.ModelMisses, fitting float64) (cause string, loss float64) {
	o := &m.Outcomes
	// Caches that keep nothing of what they have room for do not lack capacity.
	if o.Held() < almostNone && fitting > almostNone && fitting > max(o.Evicted/2, o.ChangedPrefix) {
		return api.CauseNoMatch, fitting
	}
	for _, candidate := range []struct {
		cause string
		loss  float64
	}{
		{api.CauseCapacity, o.Evicted},
		{api.CauseChangedPrefix, o.ChangedPrefix},
		{api.CauseRouting, m.OtherWorker},
		{api.CauseUnscored, m.Unscored},
	} {
		if candidate.loss > loss {
			cause = candidate.cause
			loss = candidate.loss
		}
	}
	switch {
	case loss >= worthAdvice:
		return cause, loss
	case o.Held() >= ampleReuse:
		return api.CauseNone, 0
	case o.Unknown > o.New || m.SequenceHashes:
		return api.CauseUnknown, 0
	}
	return api.CauseNoReuse, 0
}

func adviceFor(m *api.ModelMisses) string {
	o := &m.Outcomes
	switch m.Cause {
	case api.CauseCapacity:
		after := time.Duration(m.EvictedAfter.P50Seconds) * time.Second
		return fmt.Sprintf("The caches are too small: %s of the tokens were evicted before their next use about %v later, and %s.",
			percent(o.Evicted), max(after, time.Second), gainOfCapacity(m))
	case api.CauseChangedPrefix:
		return fmt.Sprintf("Prompts change in tokens %d to %d, so %s of the tokens miss although they were sent before: "+
			"move what varies there, such as a timestamp, to the end.",
			*m.DivergesAt+1, *m.DivergesAt+uint64(m.BlockSize), percent(o.ChangedPrefix))
	case api.CauseRouting:
		return fmt.Sprintf("Requests go to workers that lack their prefix, although another holds %s of the tokens: "+
			"let the router follow the scores, or add workers if the best ones are overloaded.", percent(m.OtherWorker))
	case api.CauseUnscored:
		return fmt.Sprintf("Routers got no scores for %s of the tokens: their logs say whether the tokenizer or the index fails.", percent(m.Unscored))
	case api.CauseNoMatch:
		return "Prompts repeat, but never match a cached block: check that the workers publish KV events, " +
			"and that clients use their tokenizer, block size, adapter and salt."
	case api.CauseNoReuse:
		return fmt.Sprintf("Prompts share little: %s of the tokens are new, so neither memory nor routing would gain much.", percent(o.New))
	case api.CauseUnknown:
		if o.Unknown > o.New {
			return fmt.Sprintf("%s of the tokens are either new or were evicted: the last %v do not show which, so ask again later.",
				percent(o.Unknown), time.Duration(m.HistorySeconds)*time.Second)
		}
		return fmt.Sprintf("%s of the tokens are either new or follow a changed prefix: sequence hashes do not show which, "+
			"so query by tokens or block hashes.", percent(o.New))
	}
	return fmt.Sprintf("Few misses are avoidable: unlimited caches would hit %s.", percent(m.Unlimited))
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
		return fmt.Sprintf("only more than %g times the capacity would keep them", point.Capacity)
	}
	return fmt.Sprintf("%g times the capacity would hit %s instead of %s", point.Capacity, percent(point.HitRate), percent(held))
}

func percent(share float64) string { return fmt.Sprintf("%.0f %%", 100*share) }

// round keeps four digits of each share. It copies the curve, which other requests share.
func round(m *api.ModelMisses) {
	o := &m.Outcomes
	shares := []*float64{
		&o.Device, &o.Host, &o.Disk, &o.Pool, &o.Evicted, &o.ChangedPrefix, &o.New, &o.Unknown,
		&m.Error, &m.OtherWorker, &m.Unscored, &m.HitRate, &m.Unlimited,
	}
	m.Curve = append([]api.CapacityRate{}, m.Curve...)
	for i := range m.Curve {
		shares = append(shares, &m.Curve[i].HitRate)
	}
	for _, share := range shares {
		*share = math.Round(*share*1e4) / 1e4
	}
}
