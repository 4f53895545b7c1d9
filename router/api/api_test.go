package api

import (
	"encoding/json"
	"strings"
	"testing"
	"unicode/utf8"
)

func TestDiagnose(t *testing.T) {
	status := &Status{
		Readiness: Readiness{WaitingFor: "a quorum"},
		Cluster:   &Cluster{Unowned: 1, Unready: 2, Unreadable: 1, Disk: &Disk{Low: true, Free: 5 << 20}},
	}
	members := []Member{{Name: "n3", Partitions: 1}, {Name: "n1", Alive: true, Partitions: 1}, {Name: "n4", Alive: true, Phase: "stuck", Reason: "its disk is full"}}
	var workers []Worker
	for _, l := range []Listener{
		{Status: "active"}, {Status: "pending"}, {WarningKinds: []string{"silent", "memory_limit"}},
		{WarningKinds: []string{"degraded"}}, {WarningKinds: []string{"degraded", "orphans"}}, {WarningKinds: []string{"events_lost"}},
		{Status: "failed"}, {Status: "pending", LastError: "gone"}, {Stream: &Stream{RecentlyShed: true}},
		{Stream: &Stream{Mismatches: 1}}, {Stream: &Stream{Mismatches: 1, Held: Blocks{"device": 1}}},
	} {
		workers = append(workers, Worker{Listeners: map[string]Listener{"0": l, "1": l}})
	}
	var got strings.Builder
	for _, p := range Diagnose(status, members, workers) {
		got.WriteString(strings.TrimSuffix(p.Text, " (see kvcluster workers)") + "\n")
	}
	const want = `this node is not ready: a quorum
no leader: registrations and repairs need a quorum of voters
1 partition unavailable: responses are partial; restart n3 (see kvcluster shards)
this node's shard map may be outdated: responses are stale until it reaches a leader
2 workers lost events and kept old blocks: scores may be too high or too low; reset the engine's cache
1 worker cleared after lost events: scores may be too low; restart any dead nodes, or check the replay endpoint and buffer
1 worker lost blocks to the memory limit: scores may be too low; add memory or nodes
1 worker with a failed stream: correct the endpoint
1 worker with no publisher: start the engine, or unregister it
1 worker missing the start of cached prompts: scores are too low
1 worker not indexed: the registered block size is wrong; register again
n3 is dead: restart it, or run kvcluster remove n3
n4 is stuck: its disk is full
2 partitions under-replicated
1 rank out of sync on this node, until a failover or resync ends
the disk is nearly full: 5.0 MiB free; free disk space
`
	if got.String() != want {
		t.Errorf("got\n%s", &got)
	}
	if p := Diagnose(&Status{Readiness: Readiness{Ready: true}}, members[1:2], workers[:3]); p == nil || len(p) > 0 {
		t.Errorf("healthy node: %#v", p)
	}
}

func TestProblemsOfThisNode(t *testing.T) {
	c := &Cluster{Leader: "n1", LeaseHeld: true, Stalled: "lane 2", Disk: &Disk{Low: true, Full: true, DamagedSnapshot: "d/copies.snap"}}
	var got []string
	for _, p := range Diagnose(&Status{Readiness: Readiness{Ready: true}, Cluster: c}, nil, nil) {
		got = append(got, p.Kind+" "+p.Severity)
	}
	if s := strings.Join(got, ", "); s != "index_stalled critical, disk_full critical, snapshot_damaged warning" {
		t.Error(s)
	}
}

func TestQuorumRemedy(t *testing.T) {
	members := []Member{{Role: "voter", Alive: true}, {Role: "follower", Alive: true}, {Name: "n3", Role: "voter"}, {Name: "n4", Role: "voter"}, {Name: "n5", Role: "follower"}}
	if got := quorumRemedy(members); !strings.Contains(got, "restart n3, n4, or see kvcluster recover") {
		t.Errorf("one of three voters: %q", got)
	}
	members[2].Alive = true
	if got := quorumRemedy(members); got != "" {
		t.Errorf("two of three voters: %q", got)
	}
}

func TestRepairOutlook(t *testing.T) {
	members := []Member{{Name: "n1", Alive: true}, {Name: "n2", Since: 17}, {Name: "n3", Alive: true}}
	for _, c := range []struct {
		cluster Cluster
		members []Member
		want    string
	}{
		{Cluster{Leader: "n1", Grace: 60}, members, ": resync starts in 43 s unless n2 returns"},
		{Cluster{Leader: "n1", Grace: 60, Changes: 1}, members, ": resync in progress"},
		{Cluster{Grace: 60}, members, ""},
		{Cluster{Leader: "n1", Grace: 60}, members[:2], ""},
		{Cluster{Leader: "n1", Grace: 16}, members, ""},
	} {
		if got := repairOutlook(&c.cluster, c.members); got != c.want {
			t.Errorf("%+v: got %q, want %q", c.cluster, got, c.want)
		}
	}
}

func FuzzIDRoundTrip(f *testing.F) {
	for _, id := range []string{"", "0", "007", "+1", "18446744073709551615", "18446744073709551616", `<a "b">`} {
		f.Add(id)
	}
	f.Fuzz(func(t *testing.T, id string) {
		raw, err := json.Marshal(ID(id))
		if err != nil {
			t.Fatal(err)
		}
		var back ID
		if err := json.Unmarshal(raw, &back); err != nil || utf8.ValidString(id) && back != ID(id) {
			t.Fatalf("%q became %s, then %q (%v)", id, raw, back, err)
		}
	})
}

func TestRemovalIsNotAdvisedWithoutAQuorum(t *testing.T) {
	members := []Member{{Name: "n1", Role: "voter", Alive: true}, {Name: "n2", Role: "voter"}}
	if p := Diagnose(&Status{Readiness: Readiness{Ready: true}}, members, nil); len(p) != 1 || p[0].Text != "n2 is dead: restart it" {
		t.Errorf("got %v", p)
	}
}
