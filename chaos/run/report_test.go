package main

import (
	"strings"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/run/internal/check"
)

func sample(text string) runReport {
	v := &check.Verdict{History: &check.History{Name: text, Duration: 5 * time.Minute, Responses: []check.Response{
		{Sent: 10 * time.Second, Ready: true, Mark: "stale"}, {Sent: 10 * time.Second, Ready: true},
	}}}
	for i, exact := range []time.Duration{9, 1, 2} {
		start := time.Duration(i+1) * time.Minute
		v.Faults = append(v.Faults, check.FaultStats{
			Fault:     check.Fault{Kind: "kill", Targets: []string{text}, Evidence: text, Start: start, End: start + 4*time.Second, Settled: start + 20*time.Second},
			Responses: 10, Marked: i, Handover: i / 2, Exact: exact * time.Second, Whole: time.Second,
		})
	}
	v.Violations = []check.Violation{{Check: check.TooHigh, At: time.Minute, Text: text, Count: 2}}
	return runReport{Command: text, Verdicts: []*check.Verdict{v}}
}

func requireAll(t *testing.T, text string, parts ...string) {
	t.Helper()
	for _, part := range parts {
		if !strings.Contains(text, part) {
			t.Errorf("%q is missing from:\n%s", part, text)
		}
	}
}

func TestMarkdown(t *testing.T) {
	var out strings.Builder
	if err := sample("\x1b[2J").WriteMarkdown(&out); err != nil {
		t.Fatal(err)
	}
	requireAll(t, out.String(), "| kill | 3 | 10.0 % | 0.0 | 2.0 / 9.0 | 1.0 / 1.0 | 0 | 1 of 30 |\n", "too-high (2x)", "FAILED", "Violations: 2.")
	if strings.Contains(out.String(), "\x1b") {
		t.Error("an escape sequence reaches the terminal")
	}
	if (runReport{}).Passed() {
		t.Error("a run without clusters passes")
	}
}

func TestHTML(t *testing.T) {
	var out strings.Builder
	if err := sample(`"><script>alert(1)</script>`).WriteHTML(&out); err != nil {
		t.Fatal(err)
	}
	requireAll(t, out.String(), "FAILED", "&lt;script&gt;", "2.0 / 9.0", "280 s",
		`class="fault" x="300" width="20"`, `class="marked" x="50" y="30" width="4" height="30"`, `class="violation" d="M300 `)
	for _, banned := range []string{"<script", "src=", "href=", "url(", "ZgotmplZ"} {
		if strings.Contains(out.String(), banned) {
			t.Errorf("the page contains %q", banned)
		}
	}
}
