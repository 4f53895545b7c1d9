package live

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/router/api"
)

func snapshots() (prev, now *Snapshot) {
	at := time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC)
	prev = &Snapshot{At: at, Ready: true, Lanes: []api.Lane{{Busy: 60_000}}, Workers: []Worker{{Instance: "7", Rank: "0", Events: 1000}}}
	now = &Snapshot{
		At: at.Add(2 * time.Second), Ready: true, Cluster: &api.Cluster{Leader: "n1", MapIndex: 9, LeaseHeld: true, Balance: 1.25, Unready: 3}, Nodes: []api.Member{{Name: "n1", Role: "leader", Alive: true, Phase: "active", Partitions: 7, Ready: 6}, {Name: "n2", Role: "voter"}}, Streams: map[string]int{"active": 1}, Held: [4]uint64{1_500_000, 20, 0, 0},
		Distinct: 900_000, Reserved: 64 << 20, Lanes: []api.Lane{{Queued: 3, Busy: 61_000}}, Lag: 1500 * time.Microsecond,
		Workers: []Worker{{Instance: "7", Rank: "0", State: "active", Held: 1_500_020, Events: 5000, Lag: 1500 * time.Microsecond, Remark: "look at me"}},
	}
	now.Problems = api.Diagnose(&api.Status{Readiness: api.Readiness{Ready: true}, Cluster: now.Cluster}, now.Nodes, nil)
	return prev, now
}

func TestLine(t *testing.T) {
	var b strings.Builder
	prev, now := snapshots()
	if err := Line(&b, prev, now); err != nil {
		t.Fatal(err)
	}
	want := "03:04:07 nodes=1/2 streams=1/1 events/s=2k held=1.5M lag=1.5ms gaps=0 orphans=0 degraded=0 memory=64 MiB striped=0 balance=1.25\n"
	if b.String() != want {
		t.Errorf("got  %swant %s", b.String(), want)
	}
}

func TestTable(t *testing.T) {
	var b strings.Builder
	prev, now := snapshots()
	if err := Table(&b, "http://node", prev, now, 10); err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{"http://node", "2k/s", "1.5M blocks", "host 20", "active 1", "look at me", "50 %   queued 3", "6 of 7 ready", "leader n1", "map index 9   log lag 0", "balance 1.25 by blocks", "3 partitions under-replicated", "n2 is dead", "DEAD", strings.Repeat("█", 16)} {
		if !strings.Contains(b.String(), want) {
			t.Errorf("no %q in\n%s", want, b.String())
		}
	}
	now.Workers = append(now.Workers, Worker{Instance: "8", Rank: "0"}, Worker{Instance: "9", Rank: "0"})
	b.Reset()
	if err := Table(&b, "x", nil, now, 1); err != nil {
		t.Fatal(err)
	}
	if !strings.Contains(b.String(), "and 2 more") {
		t.Errorf("workers are not limited:\n%s", b.String())
	}
}

// A counter that fell because the node restarted does not yield a negative rate.
func TestRateAfterRestart(t *testing.T) {
	prev, now := snapshots()
	if r := rate(now, &Snapshot{At: now.At.Add(time.Second), Lanes: prev.Lanes}, func(s *Snapshot) uint64 { return s.busy(0) }); r != 0 {
		t.Errorf("rate %v", r)
	}
}

func TestEventRateWhileStreamsMove(t *testing.T) {
	prev := &Snapshot{Workers: []Worker{
		{Instance: "stays", Events: 9000},
		{Instance: "moves", Node: "n1", Events: 9000},
		{Instance: "leaves", Events: 90_000},
		{Instance: "was not reported", State: unknown},
	}}
	now := &Snapshot{At: prev.At.Add(time.Second), Workers: []Worker{
		{Instance: "stays", Events: 9100},
		{Instance: "moves", Node: "n2", Events: 60},
		{Instance: "was not reported", Events: 9000},
	}}
	var line strings.Builder
	if err := Line(&line, prev, now); err != nil || !strings.Contains(line.String(), "events/s=160 ") {
		t.Errorf("%s, error %v", &line, err)
	}
}

func TestLag(t *testing.T) {
	for d, want := range map[time.Duration]string{
		0:                                "-",
		1234567 * time.Nanosecond:        "1.23ms",
		21999450 * time.Microsecond:      "22s",
		44101583 * time.Microsecond:      "44.1s",
		1500 * time.Millisecond:          "1.5s",
		999999999 * time.Nanosecond:      "1s",
		83*time.Second + time.Nanosecond: "1m23s",
	} {
		if got := lag(d); got != want {
			t.Errorf("lag of %d ns: %q, want %q", d, got, want)
		}
	}
}

// largeCluster returns a healthy cluster with every optional line, and long names and figures.
func largeCluster(t *testing.T) (prev, now *Snapshot) {
	prev, now = snapshots()
	now.Problems = nil
	now.Nodes = nil
	now.Cluster.Unready = 0
	now.Matches = &api.Matches{WindowSeconds: 60, Queries: 123456, QueriedBlocks: 9, MatchedBlocks: 9}
	now.Routing = largeRouting(t)
	now.Routing.Routers = append(now.Routing.Routers, api.Router{Kind: api.KindDynamo, Clients: api.Clients{Routed: 123456}})
	for i := range 200 {
		load := &api.NodeLoad{Card: 0.55, MemoryFill: 0.55, MemoryBudget: 900 << 20}
		now.Nodes = append(now.Nodes, api.Member{Name: fmt.Sprint("a-long-release-kvcluster-", i), Alive: true, Phase: "active", Blocks: 1_230_000, Load: load})
		now.Workers = append(now.Workers, Worker{Instance: fmt.Sprint(i), Rank: "0", State: "active"})
	}
	return prev, now
}

func summaryOf(t *testing.T, prev, now *Snapshot) string {
	var b strings.Builder
	if err := Summary(&b, "http://10.100.100.100:8090", prev, now); err != nil {
		t.Fatal(err)
	}
	return b.String()
}

func TestHealthySummaryFitsOneScreen(t *testing.T) {
	prev, now := largeCluster(t)
	text := summaryOf(t, prev, now)
	const otherLines = 4 // the command, two lines for its hint, and the next prompt
	if n := strings.Count(text, "\n") + otherLines; n > 24 || strings.Contains(text, "map index") {
		t.Errorf("%d lines:\n%s", n, text)
	}
	for line := range strings.SplitSeq(text, "\n") {
		if len([]rune(line)) > 80 {
			t.Errorf("too wide: %s", line)
		}
	}
	screen, err := page("x", prev, now, 23, 80, nil)
	if err != nil {
		t.Fatal(err)
	}
	wantInOrder(t, screen, "health good", "hit rate", "NODE", "WORKER", "look at me")
	wantInOrder(t, summaryOf(t, nil, &Snapshot{Ready: true}), "health good", "no workers are registered")
}

func TestSummaryShowsEachProblemOnceAndTheWorstNodesFirst(t *testing.T) {
	prev, now := largeCluster(t)
	for i := range now.Nodes {
		now.Nodes[i].Name = fmt.Sprint("n", i)
	}
	for _, n := range now.Nodes[100:110] {
		n.Load.MemoryFill = 0.86
	}
	now.Nodes[105].Load.MemoryFill = 0.99
	now.Nodes[199].Alive = false
	now.Nodes[7].BelowShare.Reason = "it cannot reach the engines"
	backlogs := []api.Backlog{{Node: "n150", AgeMs: 900, Cause: "cpu"}, {Node: "n151", AgeMs: 61_500, Cause: "cpu"}, {Node: "n152", AgeMs: 900, Cause: "network"}}
	now.Problems = api.Diagnose(&api.Status{Readiness: api.Readiness{Ready: true}, Backlogs: backlogs}, now.Nodes, nil)
	text := summaryOf(t, prev, now)
	wantInOrder(t, text, "health CRITICAL", "critical n150", "(also n151)", "critical n152", "warning n199 is dead", "warning n105's memory is 99 %", "n104 and 4 more)",
		"note n7 has less than its share: it cannot reach", "NODE", "n199 DEAD", "n150", "n151", "n152", "n105", "n100", "and 194 more")
	if n := strings.Count(text, "'s memory is"); n != 1 {
		t.Errorf("the problem appears %d times:\n%s", n, text)
	}
}

// Problems stay visible on any screen size and with any footer. A large screen shows all workers.
func TestPageFits(t *testing.T) {
	prev, now := snapshots()
	for i := range 30 {
		now.Workers = append(now.Workers, Worker{Instance: fmt.Sprint("w", i), Rank: "0"})
	}
	for _, rows := range []int{5, 23, 39, 200} {
		got := 0
		footer := func(lines int) string {
			got = lines
			return strings.Repeat("below\n", max(0, min(lines, 20)))
		}
		for name, f := range map[string]Footer{"alone": nil, "with a footer": footer, "with one that is too long": func(int) string { return strings.Repeat("x\n", 300) }} {
			text, err := page("x", prev, now, rows, 0, f)
			if err != nil {
				t.Fatal(err)
			}
			if n := strings.Count(text, "\n"); n > rows || !strings.Contains(text, "n2 is dead") {
				t.Errorf("%s, %d rows: %d lines\n%s", name, rows, n, text)
			}
			if all := strings.Contains(text, "w29"); all != (rows == 200 && name != "with one that is too long") {
				t.Errorf("%s, %d rows: the last worker is there: %v", name, rows, all)
			}
		}
		if rows >= 23 && got < 8 {
			t.Errorf("%d rows: %d lines for the footer", rows, got)
		}
	}
}

func TestSmallScreenShowsWholeProblemsAndAWorker(t *testing.T) {
	prev, now := snapshots()
	now.Problems = []api.Problem{{Text: strings.Repeat("a long problem ", 8) + "with its remedy"}}
	now.Lanes = make([]api.Lane, maxLanes)
	for range 3 {
		now.Nodes = append(now.Nodes, api.Member{Name: "m", Load: &api.NodeLoad{}})
	}
	text, err := page("x", prev, now, 23, 80, nil)
	if err != nil || !strings.Contains(text, "look at me") {
		t.Errorf("no worker: %v\n%s", err, text)
	}
	for line := range strings.Lines(text) {
		if (strings.Contains(line, "problem") || strings.Contains(line, "remedy")) && len(line) > 81 {
			t.Errorf("cut off: %s", line)
		}
	}
}

// The health line names a node that the cluster cannot lose.
func TestHealthShowsCannotLose(t *testing.T) {
	for want, s := range map[string]*Snapshot{
		"  health    good\n":                                              {Ready: true},
		"good; cannot lose this machine":                                  {Ready: true, Cluster: &api.Cluster{Machines: []api.Machine{{Only: true}}}},
		"  health    good; cannot lose n1: it alone votes\n":              {Ready: true, CannotLose: "n1: it alone votes"},
		"  warning   n3 is dead\n  note      cannot lose another voter\n": {Ready: true, CannotLose: "another voter", Problems: []api.Problem{{Severity: api.Warning, Text: "n3 is dead"}}},
	} {
		var b strings.Builder
		if err := Table(&b, "x", nil, s, 10); err != nil || !strings.Contains(b.String(), want) {
			t.Errorf("%v, want %q in\n%s", err, want, &b)
		}
	}
}
