package main

import (
	"fmt"
	"strings"
	"testing"

	"github.com/kvcluster/kvcluster/chaos/demo"
	"github.com/kvcluster/kvcluster/router/api"
)

// The demo's sample query can be pasted: its lines fit a terminal, and a shell reads them as one command.
func TestSampleCommand(t *testing.T) {
	urls := []string{"http://127.0.0.1:18090", "http://127.0.0.1:18091", "http://127.0.0.1:18092", "http://127.0.0.1:18093"}
	got := sampleCommand("bin/kvcluster", "/tmp/kvcluster-demo-4294967295/prompt.json", urls)
	lines := strings.Split(got, "\n")
	for i, l := range lines {
		if len(l) >= 80 || i < len(lines)-1 && !strings.HasSuffix(l, " \\") {
			t.Errorf("line %d has %d characters: %q", i+1, len(l), l)
		}
	}
	args := strings.Fields(strings.ReplaceAll(got, "\\\n", ""))[1:]
	var c commands
	k, err := newParser(&c)
	if err == nil {
		_, err = k.Parse(args)
	}
	if err != nil {
		t.Fatal(err)
	}
	if c.Query.Model != "demo" || c.Query.File == "" || !strings.HasPrefix(c.Query.Server, "127.0.0.1:18090,127.0.0.1:18091") {
		t.Errorf("it asks %+v", c.Query)
	}
}

// The sample query's response fits the remaining screen lines, with the best rows first.
func TestSampleFits(t *testing.T) {
	latest := &demo.Response{Tokens: 16, Scores: &api.Scores{Instances: map[string]api.Score{}}}
	for i := range 8 {
		latest.Scores.Instances[fmt.Sprint(i)] = api.Score{Longest: 16}
	}
	for lines, want := range map[int]string{
		100: "kvcluster query", 13: "numbers are", 12: "and 2 more lines", 7: "-s x", 6: "and 6 more lines", 2: "and 10 more lines",
	} {
		got := sampleText(latest, "  kvcluster query \\\n    -s x", lines)
		if n := strings.Count(got, "\n"); n > lines || !strings.Contains(got, want) {
			t.Errorf("%d lines: %d without %q:\n%s", lines, n, want, got)
		}
	}
}
