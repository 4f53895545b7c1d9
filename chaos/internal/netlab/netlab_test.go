package netlab

import "testing"

func TestHubMustNotShareNamespacesWithItsParent(t *testing.T) {
	own, err := namespaces()
	if err != nil {
		t.Fatal(err)
	}
	for _, parent := range [][2]string{{}, own, {own[0], "net:[1]"}, {"mnt:[1]", own[1]}} {
		t.Setenv(parentMountsVariable, parent[0])
		t.Setenv(parentNetworkVariable, parent[1])
		if checkIsolated() == nil {
			t.Errorf("accepted the parent %q in %q", parent, own)
		}
	}
}

func TestRuleStatements(t *testing.T) {
	const from = "ip saddr { 10.77.0.1, 10.77.0.100 } meta l4proto { tcp, udp } "
	for _, c := range []struct {
		like Rule
		want string
	}{
		{Rule{}, from + "counter drop\n"},
		{Rule{Port: 7}, from + "th sport 7 counter drop\n" + from + "th dport 7 counter drop\n"},
		{Rule{NotPort: 7}, from + "th sport != 7 th dport != 7 counter drop\n"},
		{Rule{Percent: 5}, from + "numgen random mod 100 < 5 counter drop\n"},
	} {
		rules := BothWays([]Host{1, Hub}, []Host{2}, c.like)
		if len(rules) != 3 || rules[0].To != 2 || rules[0].statements() != c.want || rules[2].To != Hub || rules[2].From[0] != 2 {
			t.Errorf("%+v: rules %+v, the first is %q", c.like, rules, rules[0].statements())
		}
	}
}

func TestCountedPackets(t *testing.T) {
	const listing = `{"nftables": [{"metainfo": {}}, {"table": {"name": "chaos"}},
		{"rule": {"expr": [{"match": {}}, {"counter": {"packets": 3, "bytes": 180}}, {"drop": null}]}},
		{"rule": {"expr": [{"counter": {"packets": 4, "bytes": 240}}]}}]}`
	if n, err := countedPackets([]byte(listing)); n != 7 || err != nil {
		t.Errorf("%d packets, %v", n, err)
	}
	if _, err := countedPackets([]byte(listing[:40])); err == nil {
		t.Error("accepted a truncated listing")
	}
}
