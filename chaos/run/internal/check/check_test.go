package check

import (
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
)

const (
	sec = time.Second
	ms  = time.Millisecond
	// The workers of good.
	withReplay, noReplay = 0, 1
	// The prompts of good. They share two blocks; steady is always held, and the third block
	// of changing is held in even seconds. Only noReplay holds late, from 12 s on.
	steady, changing, late = 0, 1, 2
)

// good returns a passing history of 60 s. A node is down from 10 s to 15 s, and the cluster
// has recovered at 25 s.
func good() *History {
	h := &History{
		Name: "c1", Duration: 60 * sec,
		Workers: []Worker{{Name: "1", Capacity: 100, Buffer: 100}, {Name: "2", Capacity: 100}},
		Prompts: [][]int{{0, 1, 2}, {0, 1, 3}, {4}},
		Faults: []Fault{{
			Kind: "kill", Effect: NodeExit, Targets: []string{"n2"}, Start: 10 * sec, End: 15 * sec, Settled: 25 * sec,
			Evidence: "exited", Problems: []string{"node_dead"}, Loss: LossNoReplay,
		}},
		Statuses: []Status{
			{At: 12 * sec, Problems: []string{"node_dead"}, Striped: true}, {At: 18 * sec, Problems: []string{"events_lost"}}, {At: 19 * sec, Whole: true},
		},
		Listings: []Listing{{Sent: 24 * sec, Done: 24 * sec, Audit: true, Workers: []string{"1", "2", "kept"}}, {Sent: 18 * sec, Done: 18 * sec, Cleared: []string{"2"}}},
		Registrations: []Registration{
			{Sent: 1 * sec, Done: 1 * sec, Worker: "kept", Outcome: Acknowledged},
			{Sent: 2 * sec, Done: 2 * sec, Worker: "removed", Outcome: Acknowledged},
			{Sent: 11 * sec, Done: 11 * sec, Worker: "removed", Remove: true, Outcome: Acknowledged},
		},
	}
	for i := range 2 {
		h.Usage = append(h.Usage, Usage{AfterFaults: i, Nodes: []NodeUsage{{Node: "n1", Memory: 50 << 20, Descriptors: 50, Goroutines: 80, Blocks: 400}}})
	}
	for s := range 60 {
		at, blocks := time.Duration(s)*sec, 3-s%2
		for w := range h.Workers {
			changes := []Change{{Prompt: steady, Held: 7}, {Prompt: changing, Held: 1<<blocks - 1}}
			if w == noReplay && s == 12 {
				changes = append(changes, Change{Prompt: late, Held: 1})
			}
			h.Batches = append(h.Batches, Batch{At: at, Worker: w, Served: changing, Changes: changes})
		}
		respond(h, at+500*ms, changing, blocks, blocks)
	}
	return h
}

func respond(h *History, at time.Duration, prompt int, scores ...int) *Response {
	i, _ := slices.BinarySearchFunc(h.Responses, at, func(r Response, at time.Duration) int { return int(r.Sent - at) })
	h.Responses = slices.Insert(h.Responses, i, Response{Sent: at, Done: at + ms, Node: "n1", Ready: true, Prompt: prompt, Scores: scores})
	return &h.Responses[i]
}

// doubtLosses has the responses doubt the workers whose loss a fault permits, unless a test has set their doubts.
func doubtLosses(h *History) {
	j := &checker{h: h, truth: NewTruth(h)}
	for i := range h.Responses {
		r := &h.Responses[i]
		if r.MayBeLow != nil || r.MayBeHigh != nil {
			continue
		}
		for w, worker := range h.Workers {
			if j.lastLoss(r, w) != nil {
				r.MayBeLow = append(r.MayBeLow, worker.Name)
			}
		}
	}
}

func slowHandoverAt(h *History, at time.Duration) *Response {
	r := respond(h, at, steady, 3, 3)
	r.Mark, r.Handover = "partial", true
	return r
}

func backlogAt(h *History, at time.Duration) {
	r := respond(h, at, steady, 3, 3)
	r.Mark, r.Backlog = "partial", true
}

// silence turns the fault into a silent replay endpoint of withReplay.
func silence(h *History) {
	h.Faults[0].Effect, h.Faults[0].Targets, h.Listings[1].Cleared = ReplaySilent, []string{"1"}, []string{"1"}
}

// evict removes the last block of steady from withReplay for good.
func evict(h *History, second int) {
	for _, b := range h.Batches[2*second:] {
		if b.Worker == withReplay {
			b.Changes[0].Held = 3
		}
	}
}

// unhealed gives noReplay its only request for steady at 19 s, and scores it too low at 24 s.
func unhealed(h *History) {
	h.Batches[2*19+noReplay].Served = steady
	respond(h, 24*sec, steady, 3, 2)
}

// lossless turns the fault into one that clears no worker.
func lossless(h *History, effect Effect) {
	if h.Faults[0].Effect, h.Listings[1].Cleared = effect, nil; effect == NodeExit {
		h.Faults[0].Loss = LossNone
	}
}

// fullMemory turns the fault into one that drops blocks of withReplay.
func fullMemory(h *History) {
	h.Faults[0].Effect, h.Faults[0].Loss = MemoryFull, LossNone
	h.Listings[1].Cleared, h.Listings[1].Dropped = nil, []string{"1"}
}

// dropThenKill drops blocks of noReplay, and kills a node from 26 s to 28 s without clearing that worker.
func dropThenKill(h *History) {
	kill := h.Faults[0]
	kill.Start, kill.End, kill.Settled = 26*sec, 28*sec, 30*sec
	fullMemory(h)
	h.Faults, h.Listings[1].Dropped = append(h.Faults, kill), []string{"2"}
	h.Statuses = append(h.Statuses, Status{At: 27 * sec, Problems: kill.Problems}, Status{At: 29 * sec, Whole: true})
	audit := h.Listings[0]
	audit.Sent, audit.Done = 29*sec, 29*sec
	h.Listings, h.Usage = append(h.Listings, audit), append(h.Usage, Usage{AfterFaults: 2, Nodes: h.Usage[0].Nodes})
}

func TestChecks(t *testing.T) {
	type H = *History
	call := func(h H, at time.Duration, worker string, remove bool, outcome Outcome) {
		h.Registrations = append(h.Registrations, Registration{Sent: at, Done: at, Worker: worker, Remove: remove, Outcome: outcome})
	}
	const passes = Check("")
	for _, c := range []struct {
		name string
		want Check
		edit func(H)
	}{
		{"unchanged", passes, func(H) {}},

		{"eviction in transit", passes, func(h H) { respond(h, 31200*ms, changing, 3, 3) }},
		{"eviction overdue", TooHigh, func(h H) { respond(h, 31300*ms, changing, 3, 2) }},
		{"eviction delayed by a stall", passes, func(h H) {
			respond(h, 31700*ms, changing, 3, 2)
			h.Stalls = []Stall{{From: 31100 * ms, To: 31600 * ms}}
		}},
		{"stall too short", TooHigh, func(h H) {
			respond(h, 31700*ms, changing, 3, 2)
			h.Stalls = []Stall{{From: 29 * sec, To: 30 * sec}, {From: 31100 * ms, To: 31400 * ms}}
		}},
		{"eviction within the fault's bound", passes, func(h H) { evict(h, 11); respond(h, 14200*ms, steady, 3, 3) }},
		{"eviction past the fault's bound", TooHigh, func(h H) { evict(h, 11); respond(h, 14300*ms, steady, 3, 3) }},
		{"eviction before the fault", TooHigh, func(h H) { evict(h, 9); respond(h, 10100*ms, steady, 3, 3) }},
		{"eviction in a short backlog", passes, func(h H) { h.Faults[0].Effect = Overload; evict(h, 11); respond(h, 11500*ms, steady, 3, 3) }},
		{"eviction in a long backlog", TooHigh, func(h H) { h.Faults[0].Effect = Overload; evict(h, 11); respond(h, 11600*ms, steady, 3, 3) }},
		{"too high but marked", passes, func(h H) { respond(h, 14*sec, late, 1, 1).Mark = "stale" }},
		{"never held", TooHigh, func(h H) { respond(h, 14*sec, late, 1, 1) }},

		{"store in transit", passes, func(h H) { respond(h, 30200*ms, changing, 2, 2) }},
		{"store overdue", TooLow, func(h H) { respond(h, 30300*ms, changing, 3, 2) }},
		{"loss without replay", passes, func(h H) { respond(h, 16*sec, steady, 3, 0) }},
		{"loss despite replay", TooLow, func(h H) { respond(h, 16*sec, steady, 0, 3) }},
		{"loss beyond the buffer", passes, func(h H) {
			respond(h, 16*sec, steady, 0, 3)
			h.Workers[withReplay].Buffer, h.Listings[1].Cleared = 10, []string{"1"}
		}},
		{"loss of all replicas", passes, func(h H) {
			respond(h, 16*sec, steady, 0, 3)
			h.Faults[0].Loss, h.Listings[1].Cleared = LossAll, []string{"1"}
		}},
		{"loss in maintenance", TooLow, func(h H) { respond(h, 16*sec, steady, 3, 0); lossless(h, Planned) }},
		{"loss in another engine's restart", TooLow, func(h H) { respond(h, 16*sec, steady, 3, 0); lossless(h, EngineRestart) }},
		{"reported loss with a silent replay", passes, func(h H) { silence(h); respond(h, 16*sec, steady, 0, 3) }},
		{"unreported loss with a silent replay", SilentLoss, func(h H) { silence(h); respond(h, 16*sec, steady, 0, 3); h.Listings[1].Cleared = nil }},
		{"loss with another engine's silent replay", TooLow, func(h H) { silence(h); respond(h, 16*sec, steady, 3, 0) }},
		{"loss before the fault", TooLow, func(h H) { respond(h, 5*sec, steady, 3, 0) }},
		{"loss after recovery", TooLow, func(h H) { respond(h, 26*sec, steady, 3, 0) }},
		{"old block without a request", passes, func(h H) { respond(h, 50*sec, steady, 3, 2) }},
		{"uncredited stream that is behind", passes, func(h H) { respond(h, 20*sec, late, 0, 0); lossless(h, NodeExit) }},
		{"uncredited after recovery", TooLow, func(h H) { respond(h, 26*sec, late, 0, 0); lossless(h, NodeExit) }},
		{"not healed by a request", NotHealed, func(h H) { respond(h, 24*sec, steady, 3, 0) }},
		{"request whose prompt was never queried", passes, func(h H) { unhealed(h) }},
		{"request whose prompt was just queried", passes, func(h H) { unhealed(h); respond(h, 23100*ms, steady, 3, 2) }},
		{"not healed by a request and a later query", NotHealed, func(h H) { unhealed(h); respond(h, 22900*ms, steady, 3, 2) }},
		{"not healed by a request and an earlier query", NotHealed, func(h H) { unhealed(h); respond(h, 18100*ms, steady, 3, 2) }},
		{"request whose prompt was in a failed query", passes, func(h H) { unhealed(h); respond(h, 20*sec, steady).Error = "refused" }},
		{"loss missing from responses", SilentLoss, func(h H) { respond(h, 16*sec, steady, 3, 0).MayBeLow = []string{"1"} }},
		{"loss doubted as too high", SilentLoss, func(h H) { respond(h, 16*sec, steady, 3, 0).MayBeHigh = []string{"2"} }},
		{"low and doubted without a loss", passes, func(h H) { respond(h, 16*sec, steady, 0, 3).MayBeLow = []string{"1"} }},
		{"low and doubted without a fault", TooLow, func(h H) { respond(h, 5*sec, steady, 0, 3).MayBeLow = []string{"1"} }},
		{"low and doubted in maintenance", TooLow, func(h H) {
			lossless(h, Planned)
			respond(h, 16*sec, steady, 0, 3).MayBeLow = []string{"1"}
		}},
		{"low and doubted as too high", TooLow, func(h H) { respond(h, 16*sec, steady, 0, 3).MayBeHigh = []string{"1"} }},
		{"high and doubted", passes, func(h H) { respond(h, 14*sec, late, 1, 1).MayBeHigh = []string{"1"} }},
		{"high and doubted as too low", TooHigh, func(h H) { respond(h, 14*sec, late, 1, 1).MayBeLow = []string{"1"} }},
		{"high beside another worker's doubt", TooHigh, func(h H) { respond(h, 14*sec, late, 1, 1).MayBeHigh = []string{"2"} }},
		{"loss missing from /workers", SilentLoss, func(h H) { respond(h, 16*sec, steady, 3, 0); h.Listings[1].Cleared = nil }},
		{"loss missing from /status", SilentLoss, func(h H) { respond(h, 16*sec, steady, 3, 0); h.Statuses[1].Problems = nil }},

		{"dropped blocks", passes, func(h H) { fullMemory(h); respond(h, 22*sec, steady, 0, 3) }},
		{"unreported drop", SilentLoss, func(h H) { fullMemory(h); respond(h, 16*sec, steady, 3, 0) }},
		{"drop seen in a later fault", passes, func(h H) { dropThenKill(h); respond(h, 27*sec, late, 0, 0) }},
		{"unreported drop seen in a later fault", SilentLoss, func(h H) { dropThenKill(h); respond(h, 27*sec, late, 0, 0); h.Listings[1].Dropped = nil }},
		{"unreported loss after a healed drop", SilentLoss, func(h H) {
			dropThenKill(h)
			respond(h, 25*sec, late, 0, 1)
			respond(h, 27*sec, late, 0, 0)
		}},
		{"drop after recovery", TooLow, func(h H) { fullMemory(h); respond(h, 26*sec, steady, 0, 3) }},
		{"clear for memory", NeedlessLoss, func(h H) { fullMemory(h); h.Listings[1].Cleared = []string{"2"} }},
		{"eviction overdue in full memory", TooHigh, func(h H) { fullMemory(h); evict(h, 11); respond(h, 11300*ms, steady, 3, 3) }},

		{"reported loss without replay", passes, func(h H) { h.Listings[0].Cleared = []string{"2"} }},
		{"reported loss despite replay", NeedlessLoss, func(h H) { h.Listings[1].Cleared = []string{"1"} }},
		{"loss reported since before the fault", passes, func(h H) {
			h.Listings[0].Cleared = []string{"1"}
			h.Listings = append(h.Listings, Listing{Sent: sec, Done: sec, Audit: true, Workers: h.Listings[0].Workers, Cleared: []string{"1"}})
		}},

		{"deadline missed in a stall", passes, func(h H) {
			r := respond(h, 39600*ms, steady, 3, 3)
			r.Mark, r.Done, h.Stalls = "partial", 40100*ms, []Stall{{From: 39700 * ms, To: 40 * sec}}
		}},
		{"prompt mark after a short stall", NeedlessMark, func(h H) {
			respond(h, 40*sec, steady, 3, 3).Mark = "partial"
			h.Stalls = []Stall{{From: 39700 * ms, To: 40 * sec}}
		}},
		{"mark without a fault", NeedlessMark, func(h H) { respond(h, 40*sec, steady, 3, 3).Mark = "stale" }},
		{"mark after a stall", passes, func(h H) {
			respond(h, 40*sec, steady, 3, 3).Mark = "partial"
			h.Stalls = []Stall{{From: 39 * sec, To: 40 * sec}}
		}},
		{"failure in maintenance", NeedlessMark, func(h H) { respond(h, 12*sec, steady).Error = "refused"; lossless(h, Planned) }},
		{"slow handover in maintenance", passes, func(h H) { slowHandoverAt(h, 12*sec); lossless(h, Planned) }},
		{"other mark in maintenance", NeedlessMark, func(h H) { slowHandoverAt(h, 12*sec).Handover = false; lossless(h, Planned) }},
		{"slow handover without a fault", NeedlessMark, func(h H) { slowHandoverAt(h, 40*sec) }},
		{"handover slowed by a stall", passes, func(h H) {
			slowHandoverAt(h, 40*sec)
			h.Stalls = []Stall{{From: 39700 * ms, To: 39850 * ms}}
		}},
		{"backlog in maintenance", NeedlessMark, func(h H) { backlogAt(h, 12*sec); lossless(h, Planned) }},
		{"backlog in a stall", passes, func(h H) {
			backlogAt(h, 40*sec)
			h.Stalls = []Stall{{From: 39700 * ms, To: 39850 * ms}}
		}},
		{"failure of a draining node", passes, func(h H) {
			r := respond(h, 12*sec, steady)
			r.Error, r.Ready = "refused", false
			lossless(h, Planned)
		}},

		{"engine not listed", LostRegistration, func(h H) { h.Listings[0].Workers = []string{"1", "kept"} }},
		{"spare not listed", LostRegistration, func(h H) { h.Listings[0].Workers = []string{"1", "2"} }},
		{"spare lost between audits", LostRegistration, func(h H) { call(h, 30*sec, "kept", true, NotFound) }},
		{"removal undone", LostRegistration, func(h H) { h.Listings[0].Workers = []string{"1", "2", "kept", "removed"} }},
		{"unknown outcomes", passes, func(h H) {
			call(h, 12*sec, "kept", true, Unknown)
			call(h, 30*sec, "kept", true, NotFound)
			call(h, 12*sec, "delayed", false, Unknown)
			call(h, 13*sec, "delayed", false, Acknowledged)
			call(h, 14*sec, "delayed", true, Acknowledged)
			h.Listings[0].Workers = []string{"1", "2", "delayed"}
		}},

		{"no recovery", NoRecovery, func(h H) { h.Faults[0].Error = "n2 is not ready" }},
		{"memory", Leak, func(h H) { h.Usage[1].Nodes[0].Memory *= 3 }},
		{"full buffers", passes, func(h H) { h.Faults[0].Growth = 300 << 20 }},
		{"unbounded backlog", Leak, func(h H) { h.Faults[0].Growth = 400 << 20 }},
		{"descriptors", Leak, func(h H) { h.Usage[1].Nodes[0].Descriptors *= 2 }},
		{"goroutines", Leak, func(h H) { h.Usage[1].Nodes[0].Goroutines *= 2 }},
		{"third replica", Leak, func(h H) { h.Usage[1].Nodes[0].Blocks *= 1.5 }},
		{"quarantine", NeedlessMark, func(h H) { h.Statuses[0].Problems = append(h.Statuses[0].Problems, "node_quarantined") }},
		{"panic", Crash, func(h H) { h.Crashes = []string{"panic: nil map"} }},
		{"other problem", SilentStatus, func(h H) { h.Statuses[0].Problems = []string{"disk_low"} }},
		{"problem only after the fault", SilentStatus, func(h H) { h.Statuses[0].At = 16 * sec }},

		{"no evidence", Vacuous, func(h H) { h.Faults[0].Evidence = "" }},
		{"no faults", Vacuous, func(h H) { h.Faults = nil }},
		{"not striped", Vacuous, func(h H) { h.Statuses[0].Striped = false }},
		{"no audit", Vacuous, func(h H) { h.Listings = nil }},
		{"no usage", Vacuous, func(h H) { h.Usage = h.Usage[:1] }},
		{"no registration", Vacuous, func(h H) { h.Registrations = nil }},
		{"engine failure", Vacuous, func(h H) { h.Errors = []string{"address in use"} }},
		{"always marked", Vacuous, func(h H) {
			for i := 10; i < 25; i++ {
				h.Responses[i].Mark = "stale"
			}
		}},
		{"constant scores", Vacuous, func(h H) {
			for i := range h.Responses {
				h.Responses[i].Prompt, h.Responses[i].Scores = steady, []int{3, 3}
			}
		}},
	} {
		t.Run(c.name, func(t *testing.T) {
			h := good()
			c.edit(h)
			doubtLosses(h)
			v := Verify(h)
			if v.Passed() != (c.want == passes) || slices.ContainsFunc(v.Violations, func(x Violation) bool { return x.Check != c.want }) {
				t.Errorf("violations are %+v, want only %q", v.Violations, c.want)
			}
		})
	}
}

func TestRecoveryFigures(t *testing.T) {
	h := good()
	evict(h, 11)
	respond(h, 13*sec, steady, 3, 3)
	respond(h, 16*sec, steady, 2, 3).Mark = "stale"
	respond(h, 17*sec, steady, 2, 0)
	slowHandoverAt(h, 14*sec)
	doubtLosses(h)
	want := FaultStats{Fault: h.Faults[0], Responses: 17, Marked: 2, Handover: 1, Changing: 15, Cleared: 1, Oldest: 2001 * ms, Exact: 2 * sec, Whole: 3 * sec}
	if diff := cmp.Diff([]FaultStats{want}, Verify(h).Faults); diff != "" {
		t.Error(diff)
	}
}

func TestSavedHistoryGetsTheSameVerdict(t *testing.T) {
	h, path := good(), filepath.Join(t.TempDir(), "history.json.gz")
	reload := func() (*History, error) {
		if err := h.Save(path); err != nil {
			t.Fatal(err)
		}
		return LoadHistory(path)
	}
	respond(h, 31300*ms, changing, 3, 2)
	loaded, err := reload()
	if err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff(Verify(h), Verify(loaded)); diff != "" {
		t.Error(diff)
	}
	respond(h, 40*sec, 99, 3, 2)
	if _, err := reload(); err == nil {
		t.Error("a history with an unknown prompt was loaded")
	}
}

func TestSlowLimitFollowsTheStreamsWithoutReplay(t *testing.T) {
	for name, c := range map[string]struct {
		nodes []string // of one worker, two seconds apart; the fault begins after the first
		want  time.Duration
	}{
		"on another node":         {[]string{"n2", "n2", "n2"}, 30 * sec},
		"moved before the fault":  {[]string{"n1", "n2", "n2"}, 30 * sec},
		"on the slow node":        {[]string{"n1", "n1", "n2"}, 100 * sec},
		"new on another node":     {[]string{"", "", "n2"}, 30 * sec},
		"new, and never reported": {[]string{"n2", "", ""}, 100 * sec},
	} {
		h := History{Statuses: []Status{{At: 9 * sec, Node: "n2", Problems: []string{"node_quarantined"}}}}
		for i, node := range c.nodes {
			h.Listings = append(h.Listings, Listing{Done: time.Duration(2*i) * sec, WithoutReplay: map[string]string{"w": node}})
		}
		if got := h.SlowLimit("n1", sec); got != c.want {
			t.Errorf("%s: %v, want %v", name, got, c.want)
		}
	}
}

func TestStreamsWithoutReplayExcuseNoLateQuarantine(t *testing.T) {
	for quarantined, want := range map[time.Duration]time.Duration{0: 30 * sec, 30 * sec: 100 * sec, 38 * sec: 30 * sec} {
		h := History{
			Listings: []Listing{{Done: 2 * sec, Node: "n2", WithoutReplay: map[string]string{"w": "n1"}}},
			Statuses: []Status{{At: quarantined, Node: "n2", Problems: []string{"node_quarantined"}}},
		}
		if got := h.SlowLimit("n1", sec); got != want {
			t.Errorf("quarantined at %v: %v, want %v", quarantined, got, want)
		}
	}
}
