package reports

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/router/api"
)

// maxOutageEngines bounds api.Outage.Engines and api.RoutingSummary.Unindexed.
const maxOutageEngines = 8

// Summary describes the routers. Its cost follows the queues, and the ranks that are out or unindexed, not the size of the fleet.
func (t *Table) Summary() api.RoutingSummary {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.advance()
	return t.summary()
}

// Routing returns everything, or only the summary and the engines that are out.
func (t *Table) Routing(onlyOut bool) api.Routing {
	out := t.unsorted(onlyOut)
	slices.SortFunc(out.Engines, func(a, b api.RoutedEngine) int {
		return cmp.Or(cmp.Compare(a.Group, b.Group), cmp.Compare(a.Instance, b.Instance), cmp.Compare(a.Rank, b.Rank))
	})
	slices.SortFunc(out.Queues, longestWaitFirst)
	return out
}

func (t *Table) unsorted(onlyOut bool) api.Routing {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.advance()
	out := api.Routing{
		RoutingSummary: t.summary(),
		Engines:        []api.RoutedEngine{},
		History:        []api.RoutingSample{},
		StepSeconds:    uint64(stepLength / time.Second),
	}
	verdicts := verdictsOf(t.sortedRouters())
	if onlyOut {
		for k, v := range verdicts {
			out.Engines = append(out.Engines, t.describe(k, v))
		}
		return out
	}
	out.Queues = t.describeQueues()
	out.Engines = slices.Grow(out.Engines, len(t.ranks))
	reasons := unindexedReasons(t.sortedRouters())
	for _, k := range t.ranks {
		if k.listed(t.step) {
			e := t.describe(k, verdicts[k])
			e.UnindexedReason = reasons[k]
			out.Engines = append(out.Engines, e)
		}
	}
	for _, s := range t.history {
		s.AgeSeconds = uint64(t.now.Sub(t.startOf(s.step+1)) / time.Second)
		out.History = append(out.History, s.RoutingSample)
	}
	return out
}

func (t *Table) startOf(step int64) time.Time { return t.origin.Add(time.Duration(step) * stepLength) }

// sortedRouters returns the routers that have not ended, in the same order on every node.
func (t *Table) sortedRouters() (routers []*router) {
	for _, r := range t.routers {
		if r.state != ended {
			routers = append(routers, r)
		}
	}
	slices.SortFunc(routers, func(a, b *router) int { return cmp.Or(cmp.Compare(a.name, b.name), cmp.Compare(a.boot, b.boot)) })
	return routers
}

func (t *Table) summary() api.RoutingSummary {
	covered := min(t.now.Sub(t.startOf(t.step-windowSteps+1)), t.now.Sub(t.since))
	s := api.RoutingSummary{WindowSeconds: uint64(max(covered.Round(time.Second), api.ReportInterval) / time.Second), Routers: []api.Router{}}
	groups := map[string][]*router{}
	inFlight := uint64(0)
	for _, r := range t.sortedRouters() {
		s.Routers = append(s.Routers, api.Router{
			Name:     r.name,
			Kind:     r.kind,
			Group:    r.group,
			Version:  r.version,
			AgeMs:    uint64(t.now.Sub(r.reportedAt).Milliseconds()),
			Vanished: r.state == vanished,
			Ranks:    r.ranks,
			RanksOut: r.ranksOut,
			Traffic:  r.window.traffic(t.step, r.inFlight),
			Clients:  r.clients.sum(t.step),
			Secrets:  r.secrets,
		})
		if r.state == reporting {
			groups[r.group] = append(groups[r.group], r)
			inFlight += r.inFlight
		}
	}
	s.Total = t.total.traffic(t.step, inFlight)
	for _, group := range slices.Sorted(maps.Keys(groups)) {
		o := t.outage(groups[group])
		s.Ranks += o.Ranks
		s.RanksOut += o.RanksOut
		if o.RanksOut > 0 {
			s.Outages = append(s.Outages, o)
		}
	}
	s.RanksUnindexed, s.Unindexed = t.unindexed()
	queues := t.describeQueues()
	for _, q := range queues {
		s.Waiting += q.Waiting
	}
	s.Saturated = t.saturatedModels(queues)
	return s
}

// unindexed counts the ranks for which a router says why they have no scores, and describes the first few.
func (t *Table) unindexed() (total int, first []api.RoutedEngine) {
	reasons := unindexedReasons(t.sortedRouters())
	ranks := slices.SortedFunc(maps.Keys(reasons), func(a, b *rank) int {
		return cmp.Or(cmp.Compare(a.group, b.group), cmp.Compare(a.instance, b.instance), cmp.Compare(a.rank, b.rank))
	})
	for _, k := range ranks[:min(len(ranks), maxOutageEngines)] {
		e := t.describe(k, verdict{})
		e.UnindexedReason = reasons[k]
		first = append(first, e)
	}
	return len(ranks), first
}

func unindexedReasons(routers []*router) map[*rank]string {
	reasons := map[*rank]string{}
	for _, r := range routers {
		for _, w := range r.rows[r.outRows:][:r.unindexedRows] {
			reasons[w.rank] = cmp.Or(reasons[w.rank], w.detail)
		}
	}
	return reasons
}

// outage combines the routers of one routing group.
func (t *Table) outage(routers []*router) api.Outage {
	o := api.Outage{Group: routers[0].group, Routers: len(routers), Engines: []api.RoutedEngine{}}
	verdicts := verdictsOf(routers)
	maps.DeleteFunc(verdicts, func(_ *rank, v verdict) bool { return v.out == api.OutDraining })
	o.RanksOut = len(verdicts)
	for _, v := range verdicts {
		if v.out == api.OutLoading {
			o.Loading++
		}
	}
	for _, r := range routers {
		o.RanksOut = max(o.RanksOut, r.ranksOut) // its rows may not have fit
		o.Ranks = max(o.Ranks, r.ranks, o.RanksOut)
		if r.ranksOut > 0 && r.ranksOut+r.ranksDrained == r.ranks {
			o.AllOutAt++
		}
	}
	ranks := slices.SortedFunc(maps.Keys(verdicts), func(a, b *rank) int {
		mostSevereFirst := severityOfOut(verdicts[b].out) - severityOfOut(verdicts[a].out)
		return cmp.Or(mostSevereFirst, cmp.Compare(a.instance, b.instance), cmp.Compare(a.rank, b.rank))
	})
	for _, k := range ranks[:min(len(ranks), maxOutageEngines)] {
		o.Engines = append(o.Engines, t.describe(k, verdicts[k]))
	}
	return o
}

// verdict is the most severe reason for which a rank is out, and the number of routers that give one as severe.
type verdict struct {
	out, detail string
	routers     int

	// These sum up the progress of a drain.
	conversations uint64
	gradual       bool
	pullSource    bool
}

func severityOfOut(out string) int {
	switch out {
	case "":
		return 0
	case api.OutDraining:
		return 1
	case api.OutPrefillOnly, api.OutDecodeOnly:
		return 2
	}
	return 3
}

func verdictsOf(routers []*router) map[*rank]verdict {
	verdicts := map[*rank]verdict{}
	for _, r := range routers {
		for _, w := range r.rows[:r.outRows] {
			v := verdicts[w.rank]
			switch {
			case severityOfOut(w.out) > severityOfOut(v.out):
				v.out = w.out
				v.detail = w.detail
				v.routers = 1
			case severityOfOut(w.out) == severityOfOut(v.out):
				v.routers++
			}
			v.conversations += uint64(w.conversations)
			v.gradual = v.gradual || w.gradual
			v.pullSource = v.pullSource || w.pullSource
			verdicts[w.rank] = v
		}
	}
	return verdicts
}

func (t *Table) describe(k *rank, v verdict) api.RoutedEngine {
	return api.RoutedEngine{
		Instance:      k.instance,
		Rank:          k.rank,
		Group:         k.group,
		Traffic:       k.window.traffic(t.step, k.inFlight),
		Out:           v.out,
		OutDetail:     v.detail,
		OutAt:         v.routers,
		Unindexed:     k.unindexed,
		Doubt:         k.doubt(),
		PullSource:    v.pullSource,
		Gradual:       v.gradual,
		Conversations: v.conversations,
	}
}
