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

	"github.com/kvcluster/kvcluster/chaos/mock/mockengine"
)

// pastePrelude stands in for the reader's first terminal and for vLLM. The demo continues in the background once
// its workers hold blocks. A file named after its port starts a mock engine.
const pastePrelude = `
set -e
PATH=$PWD/bin:$PATH
first_terminal() {
	# A busy machine must not make scores miss the query deadline.
	KVCLUSTER_QUERY_DEADLINE=5s command "$@" >demo.log 2>&1 &
	until grep -qs ' streams=14/14 ' demo.log && [ $(kvcluster status --details | grep -cE '^ +[1-8] +0 +active +[1-9]') = 8 ]; do kill -0 $!; sleep 1; done
}
make() { first_terminal make --old-file=build "$@"; }
vllm() { [[ "$*" =~ --port\ ([0-9]+).*enable_kv_cache_events.*tcp://\*:0 ]] && touch "engine-${BASH_REMATCH[1]}" && exec sleep 600; }
`

// The blocks use fixed ports, so make test-readme runs each of these tests in its own network namespace.
func TestReadmeCommands(t *testing.T) {
	expectOutputs(t, paste(t, t.TempDir(), "README.md"),
		`^$`,
		cachedResponse("0")+cachedResponse("4"),
		`^\{"scores":\{("\d":\{"0":16\},?){8}\}`,
	)
}

const eightScores = `WORKER +LONGEST[^\n]*(\n\d +16 +16 [^\n]*){8}\n`

func TestGettingStartedCommands(t *testing.T) {
	dir := t.TempDir()
	serveMockVLLM(t, dir, "8000")
	serveMockVLLM(t, dir, "8001")
	// The prompt has 202 tokens, of which 192 fill blocks.
	expectOutputs(t, paste(t, dir, "docs/getting-started.md"),
		`^$`,
		cachedResponse("0")+cachedResponse("192"),
		cachedResponse("192")+`\nn3 `,
		`^$`,
		eightScores,
		`n4 +active +\d+ +[1-9]`,
		`(?s)n4 is dead.*`+eightScores,
	)
}

func cachedResponse(tokens string) string {
	return `(?s)HTTP/1.1 200 OK.*X-Kvcluster-Predicted-Tokens: ` + tokens + `\r.*"cached_tokens":` + tokens + `\b.*`
}

func expectOutputs(t *testing.T, outputs []string, patterns ...string) {
	if len(outputs) != len(patterns) {
		t.Fatalf("%d blocks, but %d expected outputs", len(outputs), len(patterns))
	}
	for i, out := range outputs {
		t.Logf("block %d:\n%s", i+1, out)
		if !regexp.MustCompile(patterns[i]).MatchString(out) {
			t.Errorf("the output of block %d does not match %s", i+1, patterns[i])
		}
	}
}

// paste runs all code blocks of a page in one shell, without a pause, and returns the output of each.
func paste(t *testing.T, dir, page string) []string {
	cleanEnvironment(t)
	root, err := filepath.Abs("../..")
	if err != nil {
		t.Fatal(err)
	}
	text, err := os.ReadFile(filepath.Join(root, page))
	if err != nil {
		t.Fatal(err)
	}
	script := pastePrelude
	for _, block := range regexp.MustCompile("(?s)```\\w*\n(.*?)```").FindAllStringSubmatch(string(text), -1) {
		script += "printf '\\f'\n" + strings.Replace(block[1], "kvcluster demo\n", "first_terminal kvcluster demo\n", 1)
	}
	script += "trap '' TERM; kill 0; wait\n" // stops the demo, which is in the shell's own process group
	for _, name := range []string{"bin", "cmd", "deploy", "go.mod", "Makefile"} {
		if err := os.Symlink(filepath.Join(root, name), filepath.Join(dir, name)); err != nil {
			t.Fatal(err)
		}
	}
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	shell := exec.CommandContext(ctx, "bash", "-c", script)
	shell.Dir, shell.Env, shell.WaitDelay = dir, append(os.Environ(), "TMPDIR="+dir), time.Second
	shell.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	shell.Stderr = t.Output()
	out, err := shell.Output()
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
	return strings.Split(string(out), "\f")[1:]
}

// serveMockVLLM opens the port a while after the page has started its engine, as a loading vLLM does.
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
