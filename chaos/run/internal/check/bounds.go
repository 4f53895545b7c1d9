package check

import (
	"cmp"
	"slices"
	"sort"
	"time"
)

// The bounds of docs/guarantees.md.
const (
	// transit bounds the age of an unmarked score while no fault is active.
	transit = 250 * time.Millisecond
	// healing bounds the time from a request until a cleared worker is credited with its prompt.
	healing = 5 * time.Second
	// resolving bounds the time from a query until the hashes of its tokens are known to every healing stream.
	resolving = time.Second
	// RecoveryLimit bounds the time from the end of a fault until the cluster has recovered.
	RecoveryLimit = 60 * time.Second
	// ReturnLimit replaces it after a quarantine.
	ReturnLimit = 10 * time.Minute
	// RefillLimit replaces it after blocks were dropped, because healing then pauses for a minute.
	RefillLimit = 2 * time.Minute
	// slowLimit bounds the time for which a slow node affects the others. handoverLimit is added if it ingests a stream
	// without replay, but its quarantine may take no longer.
	slowLimit, handoverLimit = 30 * time.Second, 70 * time.Second
	// Calm is how long a cluster must be whole and exact to count as recovered.
	Calm = 2 * time.Second
)

// staleness is added to transit during a fault.
var staleness = map[Effect]time.Duration{
	Planned:       0,
	MemoryFull:    0,
	EngineRestart: time.Second,
	ReplaySilent:  time.Second,
	Overload:      300 * time.Millisecond,
	CardFull:      5 * time.Second, // the run's cards are so slow that links fall silent
	NodeExit:      3 * time.Second,
	NodeSilent:    5 * time.Second,
	EngineCut:     8 * time.Second,
	NodeImpaired:  10 * time.Second,
}

// before returns the time that lies d of running time before t. Measured stalls do not count.
func before(h *History, t, d time.Duration) time.Duration {
	i := sort.Search(len(h.Stalls), func(i int) bool { return h.Stalls[i].From >= t })
	for i--; i >= 0 && h.Stalls[i].To > t-d; i-- {
		d -= max(t-h.Stalls[i].To, 0)
		t = h.Stalls[i].From
	}
	return t - d
}

// faultAt returns the fault that was active, or not yet recovered from, during a response.
func faultAt(h *History, r *Response) *Fault {
	i := sort.Search(len(h.Faults), func(i int) bool { return h.Faults[i].Start > r.Done }) - 1
	if i < 0 || r.Sent > h.Faults[i].Settled {
		return nil
	}
	return &h.Faults[i]
}

// oldest returns the earliest time whose cache contents a response may show. Stalls extend only
// the transit time, because timeouts run on. A fault does not excuse contents from before its start.
func oldest(h *History, r *Response, f *Fault) time.Duration {
	from := before(h, r.Sent, transit)
	if f != nil {
		from = min(from, max(before(h, f.Start, transit), from-staleness[f.Effect]))
	}
	return from
}

// SlowLimit returns for how long a node may affect the others after it began to be slow, by the history so far. It may
// get a worker meanwhile, and may be too slow to report its streams. Any other node reports one within Calm.
func (h *History) SlowLimit(slow string, began time.Duration) time.Duration {
	setAside := func(s Status) bool {
		inTime := began <= s.At && s.At <= began+slowLimit+Calm
		absent := slices.Contains(s.Problems, "node_stuck") || slices.Contains(s.Problems, "node_dead") // either hides a quarantine
		return inTime && s.Node != slow && (s.Quarantine() || absent)
	}
	if !slices.ContainsFunc(h.Statuses, setAside) {
		return slowLimit
	}
	since := map[string]time.Duration{} // by worker
	for _, l := range h.Listings {
		if l.Node == slow { // it may lack the reports of healthy nodes
			continue
		}
		for worker, node := range l.WithoutReplay {
			if l.Done < began || node != slow && node != "" {
				delete(since, worker)
				continue
			}
			since[worker] = cmp.Or(since[worker], l.Done)
			if node == slow || l.Done-since[worker] >= Calm {
				return slowLimit + handoverLimit
			}
		}
	}
	return slowLimit
}
