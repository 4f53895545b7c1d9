package main

import (
	"encoding/json"
	"strings"
	"testing"
)

// The output shows the sizes of nodes and partitions. A dead node's block count is unknown, not zero.
func TestShardsShowSizes(t *testing.T) {
	var s shardsBody
	if err := json.Unmarshal([]byte(`{"partitions":[
		{"partition":0,"owners":[{"name":"a","alive":true,"ready":true,"blocks":1500000},{"name":"b","alive":false,"ready":false}],"receivers":["c"]},
		{"partition":1,"owners":[{"name":"a","alive":true,"ready":true,"blocks":500000},{"name":"c","alive":true,"ready":true,"blocks":499000}],"receivers":[]}
		],"changes":[]}`), &s); err != nil {
		t.Fatal(err)
	}
	var short, long strings.Builder
	if err := s.print(&short); err != nil {
		t.Fatal(err)
	}
	if err := s.printAll(&long); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct{ name, text, want string }{
		{"in all", short.String(), "2M blocks held; the largest partition, 0, has 75 % of them"},
		{"of a node", short.String(), "a     yes    2     2      0          2M      " + strings.Repeat("█", 32) + "\n"},
		{"of a smaller one", short.String(), "499k    ███████\n"},
		{"of a dead one", short.String(), "b     NO     1     0      0          -"},
		{"of a partition", long.String(), "1          500000"},
	} {
		if !strings.Contains(c.text, c.want) {
			t.Errorf("%s: %q is not in\n%s", c.name, c.want, c.text)
		}
	}
}

func TestShardsShowStripes(t *testing.T) {
	var s shardsBody
	if err := json.Unmarshal([]byte(`{"partitions":[{"partition":0,"blocks":3000,"owners":[
		{"name":"a","alive":true,"ready":true,"blocks":2000,"stripes":[0,1]},{"name":"b","alive":false,"ready":false,"stripes":[2]}]}]}`), &s); err != nil {
		t.Fatal(err)
	}
	var out strings.Builder
	if err := s.print(&out); err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{"1 unavailable", "3k blocks held", "partition 0 is striped over 2 nodes: a 2/64, b 1/64 (dead)"} {
		if !strings.Contains(out.String(), want) {
			t.Errorf("%q is not in\n%s", want, out.String())
		}
	}
}
