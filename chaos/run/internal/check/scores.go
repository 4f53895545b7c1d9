package check

import (
	"slices"
	"sort"
	"time"
)

const (
	// cursorLag is how far the replicas' replay cursor can trail a stream.
	cursorLag = 2 * time.Second
	// reconnect is how long after a fault a stream can take to request its replay.
	reconnect = 10 * time.Second
	// QueryDeadline is the nodes' --query-deadline.
	QueryDeadline = 500 * time.Millisecond
	// slowHandover is how long a handover may pause a stream without a mark.
	slowHandover = 200 * time.Millisecond
	// A stall of suspicion can start a failover, which marks responses for up to failover.
	suspicion, failover = time.Second, 5 * time.Second
)

// loss is a worker that scored too low after a fault that may cost it blocks.
type loss struct {
	fault  *Fault
	worker int
}

// scores compares every unmarked score with the engine's cache.
func (j *checker) scores() {
	seen := map[loss]bool{}
	for i := range j.h.Responses {
		r := &j.h.Responses[i]
		if !r.Unmarked() {
			continue
		}
		f := faultAt(j.h, r)
		from := oldest(j.h, r, f)
		unplanned := f != nil && f.Effect != Planned
		for w, score := range r.Scores {
			least, most := j.truth.bounds(w, r.Prompt, from, r.Done)
			name := j.h.Workers[w].Name
			switch {
			case score > most && slices.Contains(r.MayBeHigh, name):
			case score > most:
				j.wrongScore(TooHigh, r, w, "at most", most, from)
			case score >= least:
				j.noteAge(r, w, f, r.Sent-from)
			case score == 0 && j.behind(r, w, f):
			default:
				l := loss{j.lastLoss(r, w), w}
				doubted := slices.Contains(r.MayBeLow, name)
				switch {
				case l.fault == nil && doubted && unplanned: // admittedLosses rejects a needless clear
				case l.fault == nil || !j.missedIn(l, r):
					j.wrongScore(TooLow, r, w, "at least", least, from)
				case j.mustHaveHealed(l, r):
					j.wrongScore(NotHealed, r, w, "at least", least, from)
				case !doubted:
					j.wrongScore(SilentLoss, r, w, "at least", least, from)
				case !seen[l] && (j.unreported(l, r) == "" || !j.lostEarlier(l, r)):
					seen[l] = true
					j.lossReported(l, r)
				}
			}
		}
	}
}

func (j *checker) wrongScore(check Check, r *Response, worker int, limit string, blocks int, from time.Duration) {
	j.fail(check, r.Sent, "%s credited worker %s with %d blocks of prompt %d, unmarked; the engine held %s %d in the preceding %v",
		r.Node, j.h.Workers[worker].Name, r.Scores[worker], r.Prompt, limit, blocks, (r.Sent - from).Round(time.Millisecond))
}

// behind reports whether the worker stored the prompt's first block during a fault. A stream
// that is behind marks only the responses that credit its worker.
func (j *checker) behind(r *Response, worker int, f *Fault) bool {
	if f == nil || f.Effect == Planned {
		return false
	}
	least, _ := j.truth.bounds(worker, r.Prompt, before(j.h, f.Start, transit), r.Done)
	return least == 0
}

// lastLoss returns the latest fault before a response that may have cost the worker blocks.
func (j *checker) lastLoss(r *Response, worker int) *Fault {
	for i := range slices.Backward(j.h.Faults) {
		if f := &j.h.Faults[i]; f.Start <= r.Done && j.mayLose(f, worker) {
			return f
		}
	}
	return nil
}

func (j *checker) mayLose(f *Fault, worker int) bool {
	return f.Effect == MemoryFull || j.mayClear(f, worker)
}

func (j *checker) mayClear(f *Fault, worker int) bool {
	w := j.h.Workers[worker]
	switch {
	case f.Effect == Planned || f.Loss == LossNone:
		return false
	case f.Effect == EngineRestart: // its first batches can precede the reconnection
		return w.Buffer == 0 && slices.Contains(f.Targets, w.Name)
	case f.Effect == ReplaySilent:
		return slices.Contains(f.Targets, w.Name)
	case f.Loss == LossAll:
		return true
	}
	return len(j.truth.between(worker, f.Start-cursorLag, min(f.End+reconnect, f.Settled))) >= w.Buffer
}

// missedIn reports whether the first block that a response lacks can have been lost in a
// fault: it was stored before the recovery, and was not credited again by then.
func (j *checker) missedIn(l loss, r *Response) bool {
	if r.Sent <= l.fault.Settled {
		return true
	}
	block := r.Scores[l.worker]
	if least, _ := j.truth.bounds(l.worker, r.Prompt, l.fault.Settled, r.Sent); least <= block {
		return false
	}
	if j.copied(l.worker, r) {
		return true
	}
	all := j.h.Responses
	for i := sort.Search(len(all), func(i int) bool { return all[i].Done >= l.fault.Settled-Calm }); all[i].Done < r.Sent; i++ {
		if q := &all[i]; q.Unmarked() && q.Scores[l.worker] > block && j.truth.shares(q.Prompt, r.Prompt, block) {
			return false
		}
	}
	return true
}

// copied reports whether the engine can hold several copies of the first block that a response
// lacks. It recomputes the last block of a cached prompt. Healing restores one copy, so the
// eviction of another ends the claim.
func (j *checker) copied(worker int, r *Response) bool {
	block := j.h.Prompts[r.Prompt][r.Scores[worker]]
	return j.h.Workers[worker].Duplicates && slices.ContainsFunc(j.h.Prompts, func(p []int) bool { return p[len(p)-1] == block })
}

// mustHaveHealed reports whether a request after the fault proved the missing block long enough ago. The proof
// is a hash, which may mean nothing to the nodes until a query contains the request's prompt.
func (j *checker) mustHaveHealed(l loss, r *Response) bool {
	from := min(l.fault.End+staleness[l.fault.Effect], l.fault.Settled)
	if l.fault.Effect == MemoryFull { // RefillLimit applies until then
		from = l.fault.Settled
	}
	return !j.copied(l.worker, r) && slices.ContainsFunc(j.truth.between(l.worker, from, before(j.h, r.Sent, healing)), func(b Batch) bool {
		proves := b.Served != NoPrompt && j.truth.shares(b.Served, r.Prompt, r.Scores[l.worker])
		return proves && j.queried(b.Served, from, before(j.h, r.Sent, resolving))
	})
}

// queried reports whether a query that contains the whole prompt got its response in a period.
func (j *checker) queried(prompt int, from, to time.Duration) bool {
	last := len(j.h.Prompts[prompt]) - 1
	all := j.h.Responses
	for i := sort.Search(len(all), func(i int) bool { return all[i].Done >= from }); i < len(all) && all[i].Done <= to; i++ {
		if q := &all[i]; q.Error == "" && j.truth.shares(q.Prompt, prompt, last) {
			return true
		}
	}
	return false
}

// lostEarlier reports whether the reported loss of an earlier fault explains a low score. A later fault that may
// clear the worker need not have done so.
func (j *checker) lostEarlier(l loss, r *Response) bool {
	for i := range j.h.Faults {
		earlier := loss{&j.h.Faults[i], l.worker}
		if earlier.fault.Start >= l.fault.Start || !j.mayLose(earlier.fault, l.worker) {
			continue
		}
		if j.missedIn(earlier, r) && !j.mustHaveHealed(earlier, r) && j.unreported(earlier, r) == "" {
			return true
		}
	}
	return false
}

// lossReported counts a loss, and requires its reports.
func (j *checker) lossReported(l loss, r *Response) {
	if l.fault.Effect != MemoryFull {
		j.stats(l.fault).Cleared++
	}
	if missing := j.unreported(l, r); missing != "" {
		j.fail(SilentLoss, r.Sent, "worker %s lost blocks, but %s", j.h.Workers[l.worker].Name, missing)
	}
}

// unreported describes the missing report of a loss, if any. /status and /workers must report a
// cleared worker, and /workers must report dropped blocks.
func (j *checker) unreported(l loss, r *Response) string {
	name, from, to := j.h.Workers[l.worker].Name, l.fault.Start, max(l.fault.Settled, r.Done)
	if l.fault.Effect == MemoryFull {
		if !slices.ContainsFunc(j.h.Listings, func(s Listing) bool {
			return s.Done >= from && s.Sent <= to && slices.Contains(s.Dropped, name)
		}) {
			return "/workers did not report memory_limit for it"
		}
		return ""
	}
	listed := slices.ContainsFunc(j.h.Listings, func(s Listing) bool {
		return s.Done >= from && s.Sent <= to && slices.Contains(s.Cleared, name)
	})
	if !listed || !j.reported([]string{"events_lost"}, from, to) {
		return "/status and /workers did not both report events_lost for it"
	}
	return ""
}

// marks requires complete responses from ready nodes, unless an unplanned fault is active. Planned
// maintenance may mark a slow handover, and so may a later rebalancing that stalls have delayed.
// Only stalls excuse a backlog.
func (j *checker) marks() {
	for i := range j.h.Responses {
		r := &j.h.Responses[i]
		f := faultAt(j.h, r)
		if r.Unmarked() || !r.Ready || f != nil && f.Effect != Planned {
			continue
		}
		delayed := before(j.h, r.Done, time.Second) <= r.Done-time.Second-slowHandover/2
		if r.Handover && f != nil || (r.Handover || r.Backlog) && delayed {
			continue
		}
		if !j.starved(r) {
			j.fail(NeedlessMark, r.Sent, "%s was ready and no unplanned fault was active, but it responded: %s%s", r.Node, r.Mark, r.Error)
		}
	}
}

// starved reports whether stalls explain a mark: they took half of a missed query deadline, or one
// was long enough for a node to be suspected.
func (j *checker) starved(r *Response) bool {
	if r.Done-r.Sent >= QueryDeadline && before(j.h, r.Done, QueryDeadline/2) <= r.Done-QueryDeadline {
		return true
	}
	return slices.ContainsFunc(j.h.Stalls, func(s Stall) bool {
		return s.To-s.From >= suspicion && s.From <= r.Done && r.Sent <= s.To+failover
	})
}

// admittedLosses rejects a loss that a node reports although the fault does not permit it. Healing
// can hide such a loss from the clients.
func (j *checker) admittedLosses() {
	cleared := func(worker string, from, to time.Duration, auditsOnly bool) bool {
		return slices.ContainsFunc(j.h.Listings, func(l Listing) bool {
			return (l.Audit || !auditsOnly) && l.Sent >= from && l.Sent <= to && slices.Contains(l.Cleared, worker)
		})
	}
	var previousEnd time.Duration
	for i := range j.h.Faults {
		f := &j.h.Faults[i]
		for w, worker := range j.h.Workers {
			if !j.mayClear(f, w) && cleared(worker.Name, f.Start, f.Settled, false) && !cleared(worker.Name, previousEnd, f.Start, true) {
				j.fail(NeedlessLoss, f.End, "/workers reports events_lost for worker %s, which this fault must not clear", worker.Name)
			}
		}
		previousEnd = f.End
	}
}
