package live

import (
	"os"
	"strings"
	"testing"

	"github.com/kvcluster/kvcluster/cluster/replication/send"
	"github.com/kvcluster/kvcluster/router/api"
)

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
