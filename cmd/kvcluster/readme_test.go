//go:build ondemand

package main

import (
	"context"
	"errors"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/mockengine"
)

// readmePrelude stands in for make and vLLM. A file named after its port starts a mock engine.
const readmePrelude = `
set -e
make() { command make --dry-run -C "$ROOT" "$@" >/dev/null; }
vllm() { [[ "$*" =~ --port\ ([0-9]+).*enable_kv_cache_events.*tcp://\*:0 ]] && touch "engine-${BASH_REMATCH[1]}" && exec sleep 600; }
`

// The blocks run as pasted, without a pause. They use fixed ports, so make test-readme runs this in a network namespace.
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
		script += block[1]
	}
	dir := t.TempDir()
	for _, name := range []string{"bin", "deploy"} {
		if err := os.Symlink(filepath.Join(root, name), filepath.Join(dir, name)); err != nil {
			t.Fatal(err)
		}
	}
	serveMockVLLM(t, dir, "8000")
	serveMockVLLM(t, dir, "8001")

	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	shell := exec.CommandContext(ctx, "bash", "-c", script)
	shell.Dir, shell.Env, shell.WaitDelay = dir, append(os.Environ(), "ROOT="+root), time.Second
	shell.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	out, err := shell.CombinedOutput()
	if shell.Process != nil {
		_ = syscall.Kill(-shell.Process.Pid, syscall.SIGKILL) // the jobs of a failed script
	}
	if err != nil {
		logs, _ := filepath.Glob(filepath.Join(dir, "*.log")) // the pattern is valid
		for _, name := range logs {
			text, _ := os.ReadFile(name)
			t.Logf("%s:\n%s", filepath.Base(name), text)
		}
		t.Fatalf("%v\n%s", err, out)
	}
	responses := strings.Split(string(out), "HTTP/1.1 ")[1:]
	if len(responses) != 3 {
		t.Fatalf("expected three responses:\n%s", out)
	}
	// The prompt has 202 tokens, of which 192 fill blocks.
	for i, cached := range []string{"0", "192", "192"} {
		if !regexp.MustCompile(`(?s)^200 OK.*X-Kvcluster-Predicted-Tokens: ` + cached + `\r.*"cached_tokens":` + cached).MatchString(responses[i]) {
			t.Errorf("response %d should have %s predicted and cached tokens:\n%s", i+1, cached, out)
		}
	}
	if !regexp.MustCompile(`n3.*\b(dead|down)\b`).MatchString(responses[2]) {
		t.Errorf("status does not report the killed node:\n%s", responses[2])
	}
	t.Logf("%s", out)
}

// serveMockVLLM opens the port a while after the README has started its engine, as a loading vLLM does.
func serveMockVLLM(t *testing.T, dir, port string) {
	engine := startMockEngine(t, mockengine.Config{Model: "HuggingFaceTB/SmolLM2-135M-Instruct", BlockSize: 16, Buffer: 100})
	server := &http.Server{Addr: "127.0.0.1:" + port, Handler: engine}
	var serving sync.WaitGroup
	serving.Go(func() {
		for started := false; !started && t.Context().Err() == nil; time.Sleep(time.Second) {
			_, err := os.Stat(filepath.Join(dir, "engine-"+port))
			started = err == nil
		}
		if err := server.ListenAndServe(); !errors.Is(err, http.ErrServerClosed) {
			t.Errorf("%v; run make test-readme", err)
		}
	})
	t.Cleanup(func() { server.Close(); serving.Wait() })
}
