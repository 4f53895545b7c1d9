package main

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/kvcluster/kvcluster/chaos/mock/trace"
)

func TestAnInterruptedBenchmarkFails(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	var out, errs strings.Builder
	if code := run(ctx, []string{"bench", "goodput"}, &out, &errs); code != exitFailed || !strings.Contains(errs.String(), "interrupted") {
		t.Errorf("exit code %d: %s", code, errs.String())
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

func TestGoodputPrintsAndWritesSituations(t *testing.T) {
	dir := t.TempDir()
	args := strings.Fields("bench goodput --situations kill --batches slots --policies kvcluster-no-queue --seeds 1 --replicas 3 --fleet 2:dense,slots=4")
	out := ok(t, append(args, "--out", dir)...)
	figures, err := os.ReadFile(filepath.Join(dir, "situations.json"))
	if !strings.Contains(out, "kvcluster-no-queue/3") || !strings.Contains(string(figures), `"kill"`) {
		t.Errorf("error %v:\n%s%s", err, out, figures)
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

func TestGoodputRefusesInvalidFlags(t *testing.T) {
	for _, args := range []string{
		"goodput --replicas 0", "goodput --scales NaN", "goodput --pace 0.5", "goodput --first-token 0s", "goodput --requests 1000001", "goodput --fleet 1:huge",
		"goodput --streamed 2", "goodput --situations flood", "goodput --batches disk",
	} {
		var out, errs strings.Builder
		if code := run(t.Context(), strings.Fields("bench "+args), &out, &errs); code != exitUsage || !strings.Contains(errs.String(), strings.Fields(args)[1]) {
			t.Errorf("%s: exit code %d: %s", args, code, &errs)
		}
	}
}
