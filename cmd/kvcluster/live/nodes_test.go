package live

import (
	"os"
	"strings"
	"testing"

	"github.com/kvcluster/kvcluster/cluster/replication/send"
	"github.com/kvcluster/kvcluster/router/api"
)

func TestTableShowsEventLoads(t *testing.T) {
	var out strings.Builder
	err := Table(&out, "", nil, &Snapshot{Cluster: &api.Cluster{Balance: 1.02, EventBalance: 3}, Nodes: []api.Member{
		{Name: "old"}, {Name: "new", Load: &api.NodeLoad{EventBytes: 6.5e6, Loop: 0.4, Lane: 0.2, CPU: 0.3, Card: 0.05, CardSpeed: 1e9}},
	}}, 0)
	for _, want := range []string{"balance 1.02 by blocks, 3.00 by events", "events 6.5MB/s   loop 40 %   lane 20 %   CPU 30 %   network 5 % of 1Gbit/s"} {
		if err != nil || strings.Count(out.String(), want) != 1 {
			t.Errorf("want %q once: %v\n%s", want, err, &out)
		}
	}
}

func TestProcessText(t *testing.T) {
	for want, p := range map[string]*api.Process{
		"unknown": nil,
		"memory unknown   CPUs 2   lanes not pinned": {CPUs: 2},
		"memory 70 MiB of 512 MiB   CPUs 8   lanes pinned to CPUs 2-5,8": {
			Resident: 70 << 20, MemoryLimit: 512 << 20, CPUs: 8, PinnedCPUs: []int{2, 3, 4, 5, 8},
		},
		"memory unknown   CPUs 8 on NUMA node 0   loops 5   lanes not pinned": {
			CPUs: 8, Placement: api.Placement{Loops: 5, NUMANode: new(0), UsableNUMANodes: []int{0}},
		},
		"memory unknown   CPUs 8   lanes not pinned\n            this node spans 2 NUMA nodes; to keep memory local, run one on each with --numa-node N --per-socket": {
			CPUs: 8, Placement: api.Placement{UsableNUMANodes: []int{0, 1}},
		},
	} {
		if got := processText(p); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestSummarySaysWhatResyncsWaitFor(t *testing.T) {
	now := &Snapshot{Ready: true, Nodes: []api.Member{
		{Name: "n1", Alive: true, Load: &api.NodeLoad{ResyncWaitCause: "copy_rate", ResyncWait: 0.9}},
		{Name: "n2", Alive: true, Load: &api.NodeLoad{ResyncWaitCause: "copy_rate", ResyncWait: 0.8}},
		{Name: "n3", Alive: true, Load: &api.NodeLoad{ResyncWaitCause: "memory", ResyncWait: 0.1}},
		{Name: "n4", Alive: true, Load: &api.NodeLoad{ResyncWaitCause: "new\x1b[2J", ResyncWait: 1}},
	}}
	text := summaryOf(t, nil, now)
	wantInOrder(t, text, "health good", "note n1's resyncs wait 90 % of the time for --copy-rate", "(also n2)", "n4's resyncs wait 100 % of the time for new")
	if strings.Contains(text, "n3's resyncs") || strings.Contains(text, "\x1b") {
		t.Errorf("a short wait or an escape sequence is shown:\n%q", text)
	}
}

func TestStatusAndRunbookExplainEveryResyncWait(t *testing.T) {
	runbook, err := os.ReadFile("../../../docs/runbook.md")
	if err != nil {
		t.Fatal(err)
	}
	causes := new(send.Fanout).ResyncWaits()
	for cause := range causes {
		if resyncWaitTexts[cause] == "" || !strings.Contains(string(runbook), "| `"+cause+"` |") {
			t.Errorf("%s lacks a text or a row in the runbook", cause)
		}
	}
	if len(causes) != len(resyncWaitTexts) {
		t.Errorf("%d causes have %d texts", len(causes), len(resyncWaitTexts))
	}
}
