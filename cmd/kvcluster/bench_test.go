package main

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/chaos/bench/indexbench"
	"github.com/kvcluster/kvcluster/chaos/mock/trace"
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

func TestGoodputOfAnOwnTraceAndFleet(t *testing.T) {
	dir := t.TempDir()
	tr, err := trace.Generate(trace.DefaultGenerate(100))
	if err != nil {
		t.Fatal(err)
	}
	var lines, out, errs strings.Builder
	if err := tr.Write(&lines); err != nil {
		t.Fatal(err)
	}
	file := filepath.Join(dir, "own.jsonl")
	if err := os.WriteFile(file, []byte(lines.String()), 0o644); err != nil {
		t.Fatal(err)
	}
	args := strings.Fields("bench goodput --policies kvcluster --seeds 1 --replicas 2 --fleet 1:dense --fleet 1:dense,slots=4,prefill=9000")
	if code := run(t.Context(), append(args, "--trace", file, "--out", dir), &out, &errs); code != exitOK || !strings.Contains(out.String(), "own.jsonl") {
		t.Errorf("exit code %d: %s%s", code, &out, &errs)
	}
	if files, _ := filepath.Glob(filepath.Join(dir, "goodput.*")); len(files) != 3 {
		t.Errorf("files: %v", files)
	}
}

func TestGoodputRefusesATraceThatCannotLoadTheFleet(t *testing.T) {
	file := filepath.Join(t.TempDir(), "short.jsonl")
	line := `{"timestamp":0,"input_length":512,"output_length":8,"hash_ids":[1]}` + "\n"
	if err := os.WriteFile(file, []byte(strings.Repeat(line, 60)), 0o644); err != nil {
		t.Fatal(err)
	}
	code, out, errs := kvcluster(t, "bench", "goodput", "--trace", file)
	if code == exitOK || out != "" || !strings.Contains(errs, "give more requests") {
		t.Errorf("exit code %d: %s%s", code, out, errs)
	}
}

func TestRoutingBenchmarksRefuseInvalidFlags(t *testing.T) {
	for _, args := range []string{
		"goodput --replicas 0", "goodput --scales NaN", "goodput --pace 0.5", "goodput --first-token 0s", "goodput --requests 1000001", "goodput --fleet 1:huge",
		"goodput --streamed 2", "streams --repeat 0",
	} {
		var out, errs strings.Builder
		if code := run(t.Context(), strings.Fields("bench "+args), &out, &errs); code != exitUsage || !strings.Contains(errs.String(), strings.Fields(args)[1]) {
			t.Errorf("%s: exit code %d: %s", args, code, &errs)
		}
	}
}
