package check

import (
	"fmt"
	"slices"
	"time"
)

// faults requires each fault to have happened, to be reported and to be recovered from.
func (j *checker) faults() {
	for _, f := range j.h.Faults {
		if _, known := staleness[f.Effect]; !known || f.Evidence == "" {
			j.fail(Vacuous, f.Start, "the fault has no evidence that it happened, or an unknown effect %q", f.Effect)
		}
		if f.Error != "" {
			j.fail(NoRecovery, f.End, "%s", f.Error)
		}
		if f.Growth > maxGrowth {
			j.fail(Leak, f.End, "an overloaded node grew by %d MiB; the limit is %d", f.Growth>>20, maxGrowth>>20)
		}
		slow := f.Effect == NodeImpaired || f.Effect == CardFull || f.Effect == Overload
		if !slow && j.reported([]string{"node_quarantined"}, f.Start, f.Settled) {
			j.fail(NeedlessMark, f.Start, "a node was quarantined although none was slow")
		}
		if len(f.Problems) > 0 && !j.reported(f.Problems, f.Start, f.End) {
			j.fail(SilentStatus, f.Start, "no node's /status reported any of %q while the fault lasted", f.Problems)
		}
	}
	for _, line := range j.h.Crashes {
		j.fail(Crash, j.h.Duration, "%s", line)
	}
	for _, text := range j.h.Errors {
		j.fail(Vacuous, j.h.Duration, "the traffic failed: %s", text)
	}
}

func (j *checker) reported(kinds []string, from, to time.Duration) bool {
	return slices.ContainsFunc(j.h.Statuses, func(s Status) bool {
		return s.At >= from && s.At <= to && slices.ContainsFunc(s.Problems, func(kind string) bool { return slices.Contains(kinds, kind) })
	})
}

// applyLag bounds the time until a healthy node has applied a Raft commit.
const applyLag = time.Second

// registrations compares the audits with the acknowledged calls.
func (j *checker) registrations() {
	calls := map[string][]Registration{}
	var spares []string
	for _, c := range j.h.Registrations {
		if c.Outcome == NotFound && expect(calls[c.Worker], c.Sent, c.Done) == present {
			j.fail(LostRegistration, c.Sent, "worker %s was registered, but /unregister did not find it", c.Worker)
		}
		if calls[c.Worker] == nil {
			spares = append(spares, c.Worker)
		}
		calls[c.Worker] = append(calls[c.Worker], c)
	}
	for _, l := range j.h.Listings {
		if !l.Audit {
			continue
		}
		require := func(worker string, want presence) {
			switch listed := slices.Contains(l.Workers, worker); {
			case want == present && !listed:
				j.fail(LostRegistration, l.Sent, "%s does not list the registered worker %s", l.Node, worker)
			case want == absent && listed:
				j.fail(LostRegistration, l.Sent, "%s lists the unregistered worker %s", l.Node, worker)
			}
		}
		for _, w := range j.h.Workers {
			require(w.Name, present)
		}
		for _, name := range spares {
			require(name, expect(calls[name], before(j.h, l.Sent, applyLag), l.Done))
		}
	}
}

type presence int

const (
	either presence = iota
	present
	absent
)

// expect derives a spare worker's state in a period from its calls. A spare is never
// registered again after a call to unregister it.
func expect(calls []Registration, from, to time.Duration) presence {
	state, pendingRegister := either, false
	for _, c := range calls {
		settled := c.Outcome != Unknown && c.Done <= from
		switch {
		case c.Sent > to:
		case !c.Remove && settled:
			state = present
		case !c.Remove:
			pendingRegister = true
		case settled && !pendingRegister:
			state = absent
		default:
			state = either
		}
	}
	return state
}

// Allowances above the highest node's baseline. They cover one node that ingests every
// stream and is the leader, and buffers that were in use at the last garbage collection.
const (
	spareDescriptors = 40
	spareGoroutines  = 60
	spareMemory      = 32 << 20
	// maxGrowth covers the 256 MiB of events that a node buffers, and the heap between collections.
	maxGrowth = (256 + 64) << 20
	// blocksPerCapacity covers two replicas, and the records of duplicate blocks.
	blocksPerCapacity = 2.25
)

// Leaks describes where the usage exceeds the baseline, which is the history's first.
func Leaks(h *History, u Usage) (leaks []string) {
	var base NodeUsage
	for _, n := range h.Usage[0].Nodes {
		base.Memory, base.Descriptors, base.Goroutines = max(base.Memory, n.Memory), max(base.Descriptors, n.Descriptors), max(base.Goroutines, n.Goroutines)
	}
	limit := func(who, what string, value, most float64) {
		if value > most {
			leaks = append(leaks, fmt.Sprintf("%s has %.0f %s; the limit is %.0f", who, value, what, most))
		}
	}
	var blocks, capacity float64
	for _, n := range u.Nodes {
		limit(n.Node, "bytes of memory", n.Memory, base.Memory+spareMemory)
		limit(n.Node, "descriptors", n.Descriptors, base.Descriptors+spareDescriptors)
		limit(n.Node, "goroutines", n.Goroutines, base.Goroutines+spareGoroutines)
		blocks += n.Blocks
	}
	for _, w := range h.Workers {
		capacity += float64(w.Capacity)
	}
	limit("the cluster", "indexed blocks", blocks, blocksPerCapacity*capacity)
	return leaks
}

func (j *checker) usage() {
	for _, u := range j.h.Usage {
		if u.AfterFaults < 1 || u.AfterFaults > len(j.h.Faults) {
			continue
		}
		for _, text := range Leaks(j.h, u) {
			j.fail(Leak, j.h.Faults[u.AfterFaults-1].Settled, "%s", text)
		}
	}
}

// minChanging is the mean number of unmarked, non-zero and changed responses that faults need.
const minChanging = 5

// substance rejects a run that passes only because it observed too little.
func (j *checker) substance() {
	changing := 0
	for i, f := range j.Faults {
		changing += f.Changing
		audited := slices.ContainsFunc(j.h.Listings, func(l Listing) bool { return l.Audit && l.Sent >= f.End && l.Sent <= f.Settled })
		sampled := slices.ContainsFunc(j.h.Usage, func(u Usage) bool { return u.AfterFaults == i+1 && len(u.Nodes) > 0 })
		if f.Error == "" && (!audited || !sampled) {
			j.fail(Vacuous, f.Settled, "registrations or resource usage were not sampled after the fault")
		}
	}
	if need := minChanging * max(len(j.Faults), 1); changing < need {
		j.fail(Vacuous, j.h.Duration, "only %d responses during faults were unmarked, non-zero and changed; %d are required", changing, need)
	}
	if !slices.ContainsFunc(j.h.Statuses, func(s Status) bool { return s.Striped }) {
		j.fail(Vacuous, j.h.Duration, "no partition was ever striped")
	}
	if !slices.ContainsFunc(j.h.Registrations, func(c Registration) bool { return c.Outcome == Acknowledged }) {
		j.fail(Vacuous, j.h.Duration, "no spare worker was ever registered")
	}
}
