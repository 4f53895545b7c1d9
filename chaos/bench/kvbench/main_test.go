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
		{"oplist --repeat 0", "--repeat"},
		{"oplist --d 0", "copies"},
		{"oplist --w 0", "workers"},
		{"oplist --cap 0", "capacity"},
		{"oplist --trace no/such/file", "no/such/file"},
		{"index --repeat=-1", "--repeat"},
		{"index --only lame", "lame"},
		{"index --trace a --traces b", "trace"},
		{"fleet --workers 20,10", "ascending"},
		{"fleet --phases kill,crash", `unknown phase "crash"`},
		{"fleet --prompts mixed", "unknown kind of prompt"},
		{"fleet --cache-blocks 8", "expected 64 to"},
		{"realtime --only two", "one, three, eight"},
		{"realtime --workers=-1", "workers"},
		{"realtime --rate NaN", "requests per second"},
		{"realtime --queries=-1", "queries per second"},
		{"realtime --window=-1s", "window"},
		{"realtime --only one,page1 --own-first-blocks", "row page1"},
		{"streams --repeat 0", "--repeat"},
		{"queue --replicas 0", "--replicas"},
		{"queue --only flood", "selects no row"},
		{"", "oplist"},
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
	var out, errs strings.Builder
	if code := run(ctx, []string{"realtime", "--quick"}, &out, &errs); code != exitFailed || !strings.Contains(errs.String(), "interrupted") {
		t.Errorf("exit code %d: %s", code, errs.String())
	}
}

func TestWrongAnswersAreAFailure(t *testing.T) {
	if code := exitCode(fmt.Errorf("op list: %w", bench.ErrWrongAnswers)); code != exitFailed {
		t.Errorf("exit code %d, want %d", code, exitFailed)
	}
}

func TestBenchHelpHasExamplesAndHidesTheChild(t *testing.T) {
	var out, errs strings.Builder
	if code := run(t.Context(), strings.Fields("index --help"), &out, &errs); code != exitOK || !strings.Contains(out.String(), "Examples:") {
		t.Errorf("exit code %d: %s%s", code, out.String(), errs.String())
	}
	for _, r := range indexbench.Rows() {
		if !strings.Contains(out.String(), r.Name) {
			t.Errorf("the help does not name the row %s", r.Name)
		}
	}
	out.Reset()
	if code := run(t.Context(), strings.Fields("--help"), &out, &errs); code != exitOK || strings.Contains(out.String(), "child") {
		t.Errorf("exit code %d: %s", code, out.String())
	}
}
