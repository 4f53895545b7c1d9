package main

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/chaos/bench/indexbench"
)

func TestBenchRefusesWhatCannotBeMeasured(t *testing.T) {
	for _, c := range []struct {
		args string
		says string
	}{
		{"bench oplist --repeat 0", "--repeat"},
		{"bench oplist --d 0", "copies"},
		{"bench oplist --w 0", "workers"},
		{"bench oplist --cap 0", "capacity"},
		{"bench oplist --trace no/such/file", "no/such/file"},
		{"bench index --repeat=-1", "--repeat"},
		{"bench index --only lame", "lame"},
		{"bench index --trace a --traces b", "trace"},
		{"bench fleet --workers 20,10", "ascending"},
		{"bench fleet --phases kill,crash", `unknown phase "crash"`},
		{"bench fleet --prompts mixed", "unknown kind of prompt"},
		{"bench fleet --cache-blocks 8", "expected 64 to"},
		{"bench realtime --only two", "one, eight"},
		{"bench realtime --workers=-1", "workers"},
		{"bench realtime --rate NaN", "requests per second"},
		{"bench realtime --queries=-1", "queries per second"},
		{"bench realtime --window=-1s", "window"},
		{"bench realtime --only one,page1 --own-first-blocks", "row page1"},
		{"bench", "oplist"},
	} {
		var out, errs strings.Builder
		if code := run(t.Context(), strings.Fields(c.args), &out, &errs); code != exitUsage {
			t.Errorf("%s: exit code %d, want %d; %s", c.args, code, exitUsage, errs.String())
		}
		if !strings.Contains(errs.String(), c.says) {
			t.Errorf("%s: says %q, want something about %q", c.args, errs.String(), c.says)
		}
	}
}

func TestAnInterruptedBenchmarkFails(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	for _, args := range []string{"bench realtime --quick", "bench goodput"} {
		var out, errs strings.Builder
		if code := run(ctx, strings.Fields(args), &out, &errs); code != exitFailed || !strings.Contains(errs.String(), "interrupted") {
			t.Errorf("%s: exit code %d: %s", args, code, errs.String())
		}
	}
}

func TestWrongAnswersAreAFailure(t *testing.T) {
	if code := exitCode(fmt.Errorf("op list: %w", bench.ErrWrongAnswers)); code != exitFailed {
		t.Errorf("exit code %d, want %d", code, exitFailed)
	}
}

func TestBenchHelpHasExamplesAndHidesTheChild(t *testing.T) {
	var out, errs strings.Builder
	if code := run(t.Context(), strings.Fields("bench index --help"), &out, &errs); code != exitOK || !strings.Contains(out.String(), "Examples:") {
		t.Errorf("exit code %d: %s%s", code, out.String(), errs.String())
	}
	for _, r := range indexbench.Rows() {
		if !strings.Contains(out.String(), r.Name) {
			t.Errorf("the help does not name the row %s", r.Name)
		}
	}
	out.Reset()
	if code := run(t.Context(), strings.Fields("bench --help"), &out, &errs); code != exitOK || strings.Contains(out.String(), "child") {
		t.Errorf("exit code %d: %s", code, out.String())
	}
}
