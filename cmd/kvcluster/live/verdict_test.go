package live

import (
	"strings"
	"testing"

	"github.com/kvcluster/kvcluster/router/api"
)

func TestDeadNodesShareOneRemedyThatNamesTheFirst(t *testing.T) {
	members := []api.Member{{Name: "north"}, {Name: "south"}, {Name: "west", Alive: true, Role: "leader"}}
	problems := api.Diagnose(&api.Status{Readiness: api.Readiness{Ready: true}}, members, nil)
	const want = "north is dead: restart it, or run kvcluster remove north (also south)"
	if got := mergeProblems(problems, members); len(got) != 1 || got[0].Text != want {
		t.Errorf("got %+v, want %q", got, want)
	}
}

func TestStreamStateAndRemarks(t *testing.T) {
	reported := &api.Stream{}
	for want, l := range map[string]api.Listener{
		"unknown: scores may be missing: no ingest node reports this stream": {Status: "pending"},
		"pending: connecting":   {Status: "pending", Stream: reported},
		"pending: gone":         {Status: "pending", Stream: reported, LastError: "gone"},
		"active: warning; note": {Status: "active", Stream: reported, Warnings: []string{"warning"}, Notes: []string{"note"}},
	} {
		if got := StreamState(l) + ": " + strings.Join(Remarks(l), "; "); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestUnknownStreamsHaveNoFigures(t *testing.T) {
	var b strings.Builder
	prev, now := snapshots()
	now.Workers = append(now.Workers, Worker{Instance: "8", Rank: "0", State: unknown})
	if err := Table(&b, "x", prev, now, 10); err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{"active 1 unknown 1", "at least 1.5M blocks", "8 0 unknown - - -"} {
		if !strings.Contains(strings.Join(strings.Fields(b.String()), " "), want) {
			t.Errorf("no %q in\n%s", want, &b)
		}
	}
}

func TestSilenceIsTheLeastUrgentWarning(t *testing.T) {
	l := api.Listener{Status: "active", Stream: &api.Stream{}, Warnings: []string{"idle", "dropped"}, WarningKinds: []string{"silent", "memory_limit"}}
	if got := Remarks(l); len(got) != 2 || got[0] != "dropped" || got[1] != "idle" {
		t.Errorf("got %q", got)
	}
}

func TestRemarksEndWithTheDoubts(t *testing.T) {
	l := api.Listener{Status: "active", Warnings: []string{"idle"}, Doubts: []api.Doubt{{Reason: "behind", TooLow: true, TooHigh: true, Text: "it is paused"}}}
	if got, want := strings.Join(Remarks(l), "; "), "idle; score may be too low or too high (behind): it is paused"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

// In a cluster, a stand-in stays joining, because no event ever arrives.
func TestStandInHasOnlyItsReasonAsARemark(t *testing.T) {
	l := api.Listener{Registration: api.Registration{Endpoint: api.UnindexedEndpoint + "a", UnindexedReason: "invalid ranks"}}
	l.Doubts = []api.Doubt{{Reason: "joining"}}
	if got := Remarks(l); len(got) != 1 || got[0] != "discovery cannot use this pod: invalid ranks" {
		t.Errorf("got %q", got)
	}
}
