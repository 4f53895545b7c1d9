package plan

import "github.com/kvcluster/kvcluster/cluster/state"

// idleRate is an event rate per member, in bytes per second, that is shared equally by all sources. A quiet
// cluster, whose rates are noise, is thus balanced by count.
const idleRate = 64 << 10

// RateTotal sums the rates of measured sources.
type RateTotal struct {
	Sources int
	Bytes   int64 // per second; whole numbers add up alike in any order
}

// Add counts a source with its rate.
func (t RateTotal) Add(rate float64) RateTotal { return t.Plus(RateTotal{1, int64(rate)}) }

// Plus returns the sum of two totals.
func (t RateTotal) Plus(o RateTotal) RateTotal {
	return RateTotal{t.Sources + o.Sources, t.Bytes + o.Bytes}
}

// measured passes over all rates.
func (s *Streams) measured() (all RateTotal) {
	for _, rate := range s.Rates {
		all = all.Add(rate)
	}
	return all
}

func (s *Streams) totalsByMember(v *state.View) map[string]RateTotal {
	if s.Totals != nil {
		return s.Totals
	}
	totals := map[string]RateTotal{}
	for source, rate := range s.Rates {
		node := v.Assignment(source).Node
		totals[node] = totals[node].Add(rate)
	}
	return totals
}

// loadScale converts event rates to loads. The loads of all sources add up to their number.
type loadScale struct {
	rates      map[uint64]float64
	mean, idle float64
}

func newLoadScale(rates map[uint64]float64, measured RateTotal, sources, members int) loadScale {
	return loadScale{
		rates: rates,
		mean:  float64(measured.Bytes) / float64(max(1, measured.Sources)),
		idle:  idleRate * float64(max(1, members)) / float64(max(1, sources)),
	}
}

func (l loadScale) load(source uint64) float64 {
	if rate, ok := l.rates[source]; ok {
		return (rate + l.idle) / (l.mean + l.idle)
	}
	return 1
}

// loadOf returns the load of a member's sources. Those that came or went since the measurement count as average ones.
func (l loadScale) loadOf(measured RateTotal, sources int) float64 {
	load := (float64(measured.Bytes) + l.idle*float64(measured.Sources)) / (l.mean + l.idle)
	return max(0, load+float64(sources-measured.Sources))
}
