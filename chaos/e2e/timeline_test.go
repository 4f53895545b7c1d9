package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"
)

// timeline is the course of a failover according to the nodes' logs: see control.recovery.
type timeline struct {
	detected time.Duration // from the kill to its detection
	assigned time.Duration // from detection to the reassignment of the streams
	complete time.Duration // from detection to complete responses
	sources  []string      // the time per phase, as each new ingest node logged it
}

func (t timeline) String() string {
	return fmt.Sprintf("seen after %v; then other readers after %v, complete after %v%s",
		t.detected.Round(time.Millisecond), t.assigned, t.complete, strings.Join(append([]string{""}, t.sources...), "\n      "))
}

var (
	logLine  = regexp.MustCompile(`^time=(\S+) .*msg="([^"]*)"(.*)$`)
	logField = regexp.MustCompile(`(\w+)=(\S+)`)
)

// logged returns the log records of all nodes since a given time, oldest first.
func (c *processes) logged(since time.Time) (out []record) {
	logs, err := filepath.Glob(filepath.Join(c.dir, "*.log"))
	if err != nil {
		c.tb.Fatal(err)
	}
	for _, path := range logs {
		raw, err := os.ReadFile(path)
		if err != nil {
			c.tb.Fatal(err)
		}
		for line := range strings.Lines(string(raw)) {
			m := logLine.FindStringSubmatch(strings.TrimSpace(line))
			if m == nil {
				continue
			}
			if at, err := time.Parse(time.RFC3339, m[1]); err == nil && !at.Before(since) {
				out = append(out, record{at, strings.TrimSuffix(filepath.Base(path), ".log"), m[2], m[3]})
			}
		}
	}
	slices.SortStableFunc(out, func(a, b record) int { return a.at.Compare(b.at) })
	return out
}

type record struct {
	at                 time.Time
	node, text, fields string
}

// timeline extracts the failover of a killed member from the logs. ok is false if it had no streams.
func (c *processes) timeline(member string, killed time.Time) (t timeline, ok bool) {
	for _, r := range c.logged(killed) {
		switch r.text {
		case "taken over: complete":
			t.sources = append(t.sources, r.node+r.fields)
		case "answers are complete again after the death of a member":
			fields := map[string]string{}
			for _, f := range logField.FindAllStringSubmatch(r.fields, -1) {
				fields[f[1]] = f[2]
			}
			if fields["member"] != member {
				continue
			}
			ok = true
			t.assigned, _ = time.ParseDuration(fields["assigned"])
			t.complete, _ = time.ParseDuration(fields["complete"])
			t.detected = r.at.Sub(killed) - t.complete
		}
	}
	return t, ok
}

// explain formats the nodes' logs since a given time, for a failure message about slow recovery. It omits
// Raft's messages about unreachable servers.
func (c *processes) explain(since time.Time) string {
	var b strings.Builder
	for _, r := range c.logged(since) {
		if !strings.HasPrefix(r.text, "failed to ") {
			fmt.Fprintf(&b, "\n%8v %s %s%s", r.at.Sub(since).Round(time.Millisecond), r.node, r.text, r.fields)
		}
	}
	return b.String()
}
