package driver

import (
	"fmt"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/chaos/bench/pacedfleet"
	"github.com/kvcluster/kvcluster/chaos/bench/report"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
)

// longStall is half of the default query deadline.
const longStall = 50 * time.Millisecond

// Scores counts probes by their result. A response is marked if it is partial or stale, or if it has a doubt
// about the worker in the direction of its error.
type Scores struct {
	Exact, ExactMarked, WrongMarked, WrongUnmarked, Failed int

	// Routed counts the requests that the proxy routed by unmarked scores. Its others count as WrongMarked or Failed.
	Routed int

	// Unrestricted counts the probes without candidates, which any backlog marks, and UnrestrictedExact the unmarked ones.
	Unrestricted, UnrestrictedExact int

	Slowest time.Duration // round trip of a probe
	Cleared int           // the most workers that a response reported as events_lost
	Example string        `json:",omitempty"` // of a probe that was not exact and unmarked
	Traces  string        `json:",omitempty"` // of wrong unmarked scores; each begins a new line
}

// Total returns the number of probes and requests.
func (s Scores) Total() int {
	return s.Routed + s.Exact + s.ExactMarked + s.WrongMarked + s.WrongUnmarked + s.Failed
}

// add counts a response. order is the result of pacedfleet.Fleet.Compare, and trace describes a wrong unmarked score.
func (s *Scores) add(node, worker string, r *api.Scores, order int, trace func() string) {
	s.Cleared = max(s.Cleared, r.EventsLost.Ranks)
	doubt := explainingDoubt(r, worker, order)
	switch {
	case !r.Complete():
		if order == 0 {
			s.ExactMarked++
		} else {
			s.WrongMarked++
		}
		s.explain("%s: %s", node, append(r.Missing, "stale")[0])
	case order == 0:
		s.Exact++
	case doubt != "":
		s.WrongMarked++
		s.explain("%s: %s", node, doubt)
	default:
		s.explain("%s: worker %s scores %d unmarked, too %s", node, worker, r.Instances[worker].GPU, map[int]string{-1: "low", 1: "high"}[order])
		s.WrongUnmarked++
		if s.WrongUnmarked <= maxTraces {
			s.Traces += "\n     WRONG: " + trace()
		}
	}
}

// explainingDoubt returns the reason of a doubt that covers a wrong score, or "".
func explainingDoubt(r *api.Scores, worker string, order int) string {
	for _, d := range r.Doubts {
		if d.Concerns(worker) && (order < 0 && d.TooLow || order > 0 && d.TooHigh) {
			return d.Reason
		}
	}
	return ""
}

// explain keeps the first wrong unmarked score, or else the latest mark or error.
func (s *Scores) explain(format string, args ...any) {
	if s.WrongUnmarked == 0 {
		s.Example = client.Printable(fmt.Sprintf(format, args...))
	}
}

// Demand counts the queries of Load.Demand by their result.
type Demand struct {
	Complete, Marked int
	Unscored         int // the client got a response without scores
	Failed           int
	Late             int // of all, those that took RouterTimeout or more
	// LastIncomplete is when the latest query ended that was not complete.
	LastIncomplete time.Time `json:",omitzero"`
}

// Total returns the number of queries.
func (d Demand) Total() int { return d.Complete + d.Marked + d.Unscored + d.Failed }

// Share returns a count over the total.
func (d Demand) Share(count int) float64 { return float64(count) / float64(max(1, d.Total())) }

// Normal reports whether 99 % of the responses were complete, which defines a cluster's capacity.
func (d Demand) Normal() bool { return d.Share(d.Complete) >= 0.99 }

// Sample describes about one second. Its scores are those of the probes that ended in it.
type Sample struct {
	From, To float64 // seconds since the start
	Event    string  `json:",omitempty"`
	Scores
	Demand           Demand `json:",omitzero"`
	IntendedMbit     float64
	Mbit, Operations float64            // published per second
	Batches          int                // published in the sample
	Replays          pacedfleet.Replays // since the start
	FleetCores       float64            // includes the proxy
	StolenCores      float64            // that the hypervisor withheld from the machine
	Stall            time.Duration      // the longest time that the fleet was late
	Nodes            []NodeSample
}

// NodeSample describes one node during a Sample.
type NodeSample struct {
	Name string
	// The traffic needs Config.Limits, and the others a local process. A given node reports its Load instead.
	MbitIn, MbitOut, Cores, PeakMiB float64
	Load                            *api.NodeLoad `json:",omitempty"`
	Streams                         int
	Quarantined                     bool // or it is returning
	Accused                         bool // it was running, and a node reported it as dead or stuck
}

// Clean reports whether there were probes, and all were exact and unmarked.
func (s Sample) Clean() bool { return s.Exact > 0 && s.Routed+s.Exact == s.Total() }

// Excused reports whether a stall of the machine explains the sample's marks. It must have lasted for at least
// half the share of the sample that they take.
func (s Sample) Excused() bool {
	marked := s.ExactMarked + s.WrongMarked
	return marked > 0 && s.Routed+s.Exact+marked == s.Total() && s.Stall >= longStall && float64(marked)/float64(s.Total()) <= 2*s.Stall.Seconds()
}

func heading(nodes int) string {
	return fmt.Sprintf("   s load |%*s |%*s |%*s | exact marked wrong+marked WRONG failed | replayed MB, fleet CPU %%, stall ms",
		4*nodes, "Mbit/s in", 4*nodes, "CPU %", 4*nodes, "streams")
}

// String returns a line of the printed timeline, and any traces.
func (s Sample) String() string {
	var in, cpu, streams, notes string
	for _, n := range s.Nodes {
		in += fmt.Sprintf("%4.0f", n.MbitIn)
		cpu += fmt.Sprintf("%4.0f", 100*n.Cores)
		streams += fmt.Sprintf("%4d", n.Streams)
		if n.Quarantined {
			notes += client.Printable(n.Name) + " quarantined; "
		}
		if n.Accused {
			notes += client.Printable(n.Name) + " DECLARED DEAD; "
		}
	}
	if d := s.Demand; d.Total() > 0 {
		notes += fmt.Sprintf("queries: %d complete, %d marked, %d without scores, %d late; ", d.Complete, d.Marked, d.Unscored+d.Failed, d.Late)
	}
	if s.Cleared > 0 {
		notes += fmt.Sprintf("%d cleared; ", s.Cleared)
	}
	return fmt.Sprintf("%4.0f %4.0f |%s |%s |%s | %3d %3d %3d %3d %3d | %4d %3.0f %3d  %s%.120s%s", s.To, s.Mbit, in, cpu, streams,
		s.Routed+s.Exact, s.ExactMarked, s.WrongMarked, s.WrongUnmarked, s.Failed, s.Replays.Bytes/1e6, 100*s.FleetCores, s.Stall.Milliseconds(), notes, s.Example, s.Traces)
}

// Timeline is a series of consecutive samples.
type Timeline []Sample

// Last returns the latest sample.
func (t Timeline) Last() Sample { return t[len(t)-1] }

// Tail returns the last n samples, or all if there are fewer.
func (t Timeline) Tail(n int) Timeline { return t[max(0, len(t)-n):] }

// Seconds returns the duration.
func (t Timeline) Seconds() float64 {
	if len(t) == 0 {
		return 0
	}
	return t.Last().To - t[0].From
}

// Mean returns the mean of a value over time.
func (t Timeline) Mean(value func(Sample) float64) (mean float64) {
	for _, s := range t {
		mean += value(s) * (s.To - s.From) / t.Seconds()
	}
	return mean
}

// Busiest returns the node with the highest mean of a value, and that mean.
func (t Timeline) Busiest(value func(NodeSample) float64) (node int, highest float64) {
	for i := range t[0].Nodes {
		if mean := t.Mean(func(s Sample) float64 { return value(s.Nodes[i]) }); mean > highest {
			node, highest = i, mean
		}
	}
	return node, highest
}

// Recovery finds the last sample that was neither clean nor excused. It returns the seconds until the next clean
// one, or 0 if there is no such sample, and the number of clean samples since.
func (t Timeline) Recovery() (seconds float64, clean int) {
	firstClean := len(t)
	for i, s := range slices.Backward(t) {
		if s.Clean() {
			firstClean, clean = i, clean+1
		} else if !s.Excused() {
			return t[:firstClean].Seconds(), clean
		}
	}
	return 0, clean
}

// Pace returns the published load over the intended one. It is below 1 if the machine is too slow for the fleet.
func (t Timeline) Pace() float64 {
	return t.Mbit() / t.Mean(func(s Sample) float64 { return s.IntendedMbit })
}

// LongestStall returns the longest time that the fleet was late.
func (t Timeline) LongestStall() (longest time.Duration) {
	for _, s := range t {
		longest = max(longest, s.Stall)
	}
	return longest
}

// StreamsMoved reports whether any node's number of streams changed.
func (t Timeline) StreamsMoved() bool {
	return slices.ContainsFunc(t, func(s Sample) bool {
		return !slices.EqualFunc(s.Nodes, t[0].Nodes, func(a, b NodeSample) bool { return a.Streams == b.Streams })
	})
}

// Demand returns the sum over the samples.
func (t Timeline) Demand() (sum Demand) {
	for _, s := range t {
		sum.Complete += s.Demand.Complete
		sum.Marked += s.Demand.Marked
		sum.Unscored += s.Demand.Unscored
		sum.Failed += s.Demand.Failed
		sum.Late += s.Demand.Late
	}
	return sum
}

// Scores returns the sum of the counts over the samples.
func (t Timeline) Scores() (sum Scores) {
	for _, s := range t {
		sum.Exact += s.Exact
		sum.ExactMarked += s.ExactMarked
		sum.WrongMarked += s.WrongMarked
		sum.WrongUnmarked += s.WrongUnmarked
		sum.Failed += s.Failed
		sum.Routed += s.Routed
		sum.Unrestricted += s.Unrestricted
		sum.UnrestrictedExact += s.UnrestrictedExact
		sum.Cleared = max(sum.Cleared, s.Cleared)
	}
	return sum
}

// Unexcused returns the samples whose marks no stall of the machine explains.
func (t Timeline) Unexcused() Timeline { return slices.DeleteFunc(slices.Clone(t), Sample.Excused) }

// Mbit returns the mean of the published events.
func (t Timeline) Mbit() float64 { return t.Mean(func(s Sample) float64 { return s.Mbit }) }

// FleetCores returns the mean CPU of the generator.
func (t Timeline) FleetCores() float64 { return t.Mean(func(s Sample) float64 { return s.FleetCores }) }

// NodeCores returns the mean CPU of all local nodes together.
func (t Timeline) NodeCores() float64 {
	return t.Mean(func(s Sample) float64 { return report.Sum(bench.Map(s.Nodes, NodeSample.CPU)) })
}

// CPU returns the cores that a local node has used.
func (n NodeSample) CPU() float64 { return n.Cores }

// Card returns the busier direction of a limited node's card, in Mbit/s.
func (n NodeSample) Card() float64 { return max(n.MbitIn, n.MbitOut) }
