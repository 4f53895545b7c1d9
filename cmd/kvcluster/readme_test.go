//go:build ondemand

package main

import (
	"context"
	"log/slog"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/mockengine"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/mockfleet"
)

// readmePrelude stands in for make and vLLM, and for a user who waits between commands.
const readmePrelude = `
make() { command make --dry-run -C "$ROOT" "$@" >/dev/null; }
vllm() { case "${*: -1}" in *enable_kv_cache_events*) exec sleep 600 ;; *) touch bad-vllm-arguments ;; esac; }
typed() { for _ in $(seq 60); do sleep 1; eval "$1" && return; done; echo "failed: $1"; exit 1; }
`

// The README uses fixed ports, so make test-readme runs this in a network namespace.
func TestReadmeCommands(t *testing.T) {
	cleanEnvironment(t)
	root, err := filepath.Abs("../..")
	if err != nil {
		t.Fatal(err)
	}
	readme, err := os.ReadFile(filepath.Join(root, "README.md"))
	if err != nil {
		t.Fatal(err)
	}
	script := readmePrelude
	for _, block := range regexp.MustCompile("(?s)```sh\n(.*?)```").FindAllStringSubmatch(string(readme), -1) {
		for line := range strings.Lines(block[1]) {
			if line = strings.TrimSpace(line); strings.HasSuffix(line, "&") {
				script += line + "\n"
			} else {
				script += "typed '" + strings.ReplaceAll(line, "'", `'\''`) + "'\n"
			}
		}
	}
	dir := t.TempDir()
	for _, name := range []string{"bin", "deploy"} {
		if err := os.Symlink(filepath.Join(root, name), filepath.Join(dir, name)); err != nil {
			t.Fatal(err)
		}
	}
	serveMockVLLM(t)

	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	shell := exec.CommandContext(ctx, "bash", "-c", script+"wait; test ! -e bad-vllm-arguments")
	shell.Dir, shell.Env, shell.WaitDelay = dir, append(os.Environ(), "ROOT="+root), time.Second
	shell.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	out, err := shell.CombinedOutput()
	if shell.Process != nil {
		_ = syscall.Kill(-shell.Process.Pid, syscall.SIGKILL) // the jobs of a failed script
	}
	if err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	// The prompt has 202 tokens, of which 192 fill blocks.
	hit := regexp.MustCompile(`X-Kvcluster-Predicted-Tokens: 192\r\n(?:.+\n)+?.*"cached_tokens":192`)
	if !hit.Match(out) || strings.Count(string(out), "200 OK") != 3 {
		t.Errorf("expected three responses and a predicted cache hit:\n%s", out)
	}
}

func serveMockVLLM(t *testing.T) {
	fleet, err := mockfleet.Start(1, mockengine.Config{Model: "HuggingFaceTB/SmolLM2-135M-Instruct", BlockSize: 16, Buffer: 100}, nil, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	l, err := net.Listen("tcp", "127.0.0.1:8000")
	if err != nil {
		t.Fatalf("%v; run make test-readme", err)
	}
	go func() { _ = http.Serve(l, fleet.Engines[0]) }()
	ended := make(chan error)
	go func() { ended <- fleet.Engines[0].Run(t.Context()) }()
	t.Cleanup(func() { <-ended; l.Close(); fleet.Close() })
}
