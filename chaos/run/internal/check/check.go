// Package check verifies the history of a chaos run against docs/guarantees.md. The truth is
// the engines' caches; nothing that kvcluster acknowledges about events is trusted.
package check

import (
	"cmp"
	"fmt"
	"slices"
	"time"
)

// Check names a requirement.
type Check string

// The checks, and what fails them.
const (
	// TooHigh: an unmarked score counts a block that the engine did not hold within the staleness bound,
	// and the response has no doubt that it may be too high.
	TooHigh Check = "too-high"
	// TooLow: an unmarked score lacks a block held throughout that period. Exempt are cleared workers and
	// dropped blocks until they heal, zero scores of prompts first stored during the fault, and scores that the
	// response doubts as too low during an unplanned fault that costs no blocks.
	TooLow Check = "too-low"
	// NotHealed: a cleared worker lacks a block 5 s after a request proved it, and 1 s after a query contained
	// that request's prompt.
	NotHealed Check = "not-healed"
	// SilentLoss: a clear is not reported as events_lost, or dropped blocks as memory_limit, or a response lacks those
	// blocks without a doubt that the score may be too low.
	SilentLoss Check = "silent-loss"
	// NeedlessLoss: a worker is cleared although the fault does not allow it.
	NeedlessLoss Check = "needless-loss"
	// NeedlessMark: a ready node marks or fails a query without a fault or during planned maintenance, except
	// in a slow handover. A quarantine without a slow node also counts.
	NeedlessMark Check = "needless-mark"
	// LostRegistration: after recovery, /workers contradicts an acknowledged change.
	LostRegistration Check = "lost-registration"
	// NoRecovery: within 60 s of a fault's end, the cluster is not ready, replicated, unmarked and exact for 2 s.
	// Dropped blocks have 2 minutes, and a quarantined node 10. A slow node may affect the others for 30 s,
	// or for 100 s if it has to hand over.
	NoRecovery Check = "no-recovery"
	// Leak: memory, descriptors, goroutines or blocks stay well above their values before the first fault.
	Leak Check = "leak"
	// Crash: a log has a panic, fatal error or data race.
	Crash Check = "crash"
	// SilentStatus: no node's /status named the fault.
	SilentStatus Check = "silent-status"
	// Vacuous: a fault has no evidence, nothing was striped, or too few responses could be checked.
	Vacuous Check = "vacuous"
)

// Violation is the first failure of a check since a fault began.
type Violation struct {
	Check Check
	At    time.Duration
	Text  string
	Fault string // the latest fault by then, such as "3 kill n2"; empty before the first
	Count int    // failures of this check until the next fault
}

// FaultStats describes what clients saw from the start of a fault until its recovery.
type FaultStats struct {
	Fault
	Responses int // of ready nodes
	Marked    int // of those: partial, stale or failed
	Handover  int // of those: marked only for a slow handover
	Changing  int // unmarked, non-zero and different from the prompt's previous response
	Cleared   int // workers that lost blocks, as the fault permits
	// Oldest is the highest age of an unmarked score.
	Oldest time.Duration
	// Exact is the time from End until the last marked, failed or outdated response of a ready node.
	Exact time.Duration
	// Whole is the time from End until all nodes were ready and all replicas in sync.
	Whole time.Duration
}

// Verdict is the result for one cluster.
type Verdict struct {
	History    *History
	Violations []Violation // ordered by time
	Faults     []FaultStats
	// Oldest is the highest age of an unmarked score outside faults.
	Oldest time.Duration
}

// Passed reports whether every check held.
func (v *Verdict) Passed() bool { return len(v.Violations) == 0 }

type checker struct {
	Verdict
	h     *History
	truth *Truth
}

// Verify runs all checks.
func Verify(h *History) *Verdict {
	j := &checker{Verdict: Verdict{History: h}, h: h, truth: NewTruth(h)}
	j.measure()
	j.scores()
	j.admittedLosses()
	j.marks()
	j.faults()
	j.registrations()
	j.usage()
	j.substance()
	slices.SortStableFunc(j.Violations, func(a, b Violation) int { return cmp.Compare(a.At, b.At) })
	return &j.Verdict
}

func (j *checker) fail(check Check, at time.Duration, format string, args ...any) {
	fault := ""
	for i, f := range slices.Backward(j.h.Faults) {
		if f.Start <= at {
			fault = fmt.Sprint(i+1, " ", f.Kind, " ", f.Targets)
			break
		}
	}
	for i := range j.Violations {
		if v := &j.Violations[i]; v.Check == check && v.Fault == fault {
			v.Count++
			return
		}
	}
	j.Violations = append(j.Violations, Violation{check, at, fmt.Sprintf(format, args...), fault, 1})
}

func (j *checker) stats(f *Fault) *FaultStats {
	i, _ := slices.BinarySearchFunc(j.Faults, f.Start, func(s FaultStats, start time.Duration) int { return cmp.Compare(s.Start, start) })
	return &j.Faults[i]
}

// noteAge records the age of a valid score, unless it may be low for a reason other than delay.
func (j *checker) noteAge(r *Response, worker int, f *Fault, limit time.Duration) {
	least, _ := j.truth.bounds(worker, r.Prompt, r.Sent, r.Done)
	if score := r.Scores[worker]; score < least && (score == 0 && j.behind(r, worker, f) || f != nil && j.mayLose(f, worker)) {
		return
	}
	highest := &j.Oldest
	if f != nil {
		highest = &j.stats(f).Oldest
	}
	*highest = max(*highest, j.truth.age(r, worker, limit))
}

// measure fills in the counts and recovery times of the faults.
func (j *checker) measure() {
	for _, f := range j.h.Faults {
		s := FaultStats{Fault: f}
		for _, status := range j.h.Statuses {
			if !status.Whole && status.At > f.End && status.At <= f.Settled {
				s.Whole = status.At - f.End
			}
		}
		j.Faults = append(j.Faults, s)
	}
	previous := make([][]int, len(j.h.Prompts))
	for i := range j.h.Responses {
		r := &j.h.Responses[i]
		changed := false
		if r.Unmarked() {
			changed = slices.Max(r.Scores) > 0 && !slices.Equal(previous[r.Prompt], r.Scores)
			previous[r.Prompt] = r.Scores
		}
		f := faultAt(j.h, r)
		if f == nil {
			continue
		}
		s := j.stats(f)
		if r.Ready && !j.truth.Exact(r) {
			s.Exact = max(s.Exact, r.Sent-f.End)
		}
		if r.Sent > max(f.End, f.Settled-Calm) {
			continue
		}
		if changed {
			s.Changing++
		}
		if r.Ready {
			s.Responses++
			if !r.Unmarked() {
				s.Marked++
			}
			if r.Handover {
				s.Handover++
			}
		}
	}
}
