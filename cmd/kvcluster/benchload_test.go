package main

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/bench/loadbench"
	"github.com/kvcluster/kvcluster/router/api"
)

// smallLoad returns the command line of a load that costs almost nothing.
func smallLoad(t *testing.T, node, flags string) []string {
	const shape = "--workers 3 --cache-tokens 2048 --prompt-tokens 256 --requests 2 "
	return slices.Concat([]string{"bench", "load", "-s", node, "--chart", filepath.Join(t.TempDir(), "chart.svg")}, strings.Fields(shape+flags))
}

func workersAt(t *testing.T, node string) []api.Worker {
	return parsed[[]api.Worker](t, ok(t, "workers", "-s", node, "--json"))
}

func TestBenchLoadChecksItsFlagsBeforeItConnects(t *testing.T) {
	node := fmt.Sprint("127.0.0.1:", closedPort(t))
	for flags, says := range map[string]string{
		"--workers 0":                       "--workers is 0",
		"--block-size 0":                    "power of two",
		"--block-size 48":                   "power of two",
		"--block-size 1 --no-system-prompt": "at least 4",
		"--prompt-tokens 8":                 "expected 16 to",
		"--output-tokens -1":                "--output-tokens",
		"--cache-tokens 512":                "--cache-tokens",
		"--requests NaN":                    "--requests",
		"--queries 0":                       "expected 20 to",
		"--client grpc":                     "router, tokens, hashes",
		"--raise all":                       "both, queries, none",
		"--max-factor 0.5":                  "--max-factor",
		"--window 10ms":                     "--window",
		"--timeout 0s":                      "--timeout",
		"--bind-host eth0":                  "expected an IP address",
		"--chart /missing/chart.svg":        "--chart",
		"--chart .":                         "is a directory",
		"--advertise 127.0.0.1:5557":        "without a scheme or a port",
	} {
		if code, _, errs := kvcluster(t, smallLoad(t, node, flags)...); code != exitUsage || !strings.Contains(errs, says) {
			t.Errorf("%s: exit code %d, %q; want %q", flags, code, errs, says)
		}
	}
	if code, _, errs := kvcluster(t, smallLoad(t, node, "")...); code != exitNoServer {
		t.Errorf("without a node: exit code %d, %q", code, errs)
	}
}

func TestBenchLoadLeavesOtherWorkersAlone(t *testing.T) {
	t.Parallel()
	node := serve(t)
	dead := fmt.Sprint("tcp://127.0.0.1:", closedPort(t))
	ok(t, "register", "1", dead, "-s", node, "-m", "llama", "-b", "16")
	if code, _, errs := kvcluster(t, smallLoad(t, node, "")...); code != exitFailed || !strings.Contains(errs, "llama") || !strings.Contains(errs, "--force") {
		t.Errorf("exit code %d, %q", code, errs)
	}

	// Whether the load holds depends on the machine.
	_, out, errs := kvcluster(t, smallLoad(t, node, "--force --raise none --window 1s --client hashes --json")...)
	if r := parsed[loadbench.Result](t, out); r.OtherWorkers != 1 || r.Checked == 0 || r.Wrong > 0 || len(r.Steps) != 1 {
		t.Errorf("%s%s", out, errs)
	}
	if left := workersAt(t, node); len(left) != 1 || left[0].Model != "llama" {
		t.Errorf("the workers are %v", left)
	}
}

func TestBenchLoadCleansOnlyKilledRunsAndItself(t *testing.T) {
	t.Parallel()
	node := serve(t)
	ctx, interrupt := context.WithCancel(t.Context())
	defer interrupt()
	var log lockedBuffer
	ended := make(chan int, 1)
	args := smallLoad(t, node, "--max-factor 1 --window 10m")
	go func() { ended <- run(ctx, args, &log, &log) }()
	eventually(t, "the run has no workers", func() bool { return len(workersAt(t, node)) == 3 })

	const killed = "kvcluster-load-killed"
	ok(t, "register", "1", fmt.Sprint("tcp://127.0.0.1:", closedPort(t)), "-s", node, "-m", killed, "-g", killed, "-b", "16")
	eventually(t, "the killed run stays", func() bool {
		return strings.Contains(ok(t, "bench", "load", "-s", node, "--clean"), "removed 1 workers of the killed run "+killed)
	})
	if left := workersAt(t, node); len(left) != 3 {
		t.Errorf("the live run has the workers %v\n%s", left, &log)
	}

	interrupt()
	if code, left := <-ended, workersAt(t, node); code != exitFailed || len(left) > 0 {
		t.Errorf("exit code %d, workers %v\n%s", code, left, &log)
	}
}

func TestBenchLoadStopsBeforeANodeDropsBlocks(t *testing.T) {
	t.Parallel()
	node := serve(t, "--memory-limit", "32M")
	code, out, errs := kvcluster(t, smallLoad(t, node, "--workers 8 --block-size 1 --prompt-tokens 4096 --cache-tokens 40000000 --json")...)
	if r := parsed[loadbench.Result](t, out); code != exitFailed || r.Limit.Kind != "memory" || len(workersAt(t, node)) > 0 {
		t.Errorf("exit code %d\n%s%s", code, out, errs)
	}
	var metrics []byte
	c, _ := (&serverFlags{Server: node, Timeout: time.Minute}).client()
	if err := c.Get(t.Context(), "/metrics", nil, &metrics); err != nil || !strings.Contains(string(metrics), "\nkvcluster_ingest_shed_blocks_total 0\n") {
		t.Errorf("the node has dropped blocks, or: %v\n%s", err, out)
	}
}

// tampered returns the address of a proxy to a node, which passes the body of each response through change.
func tampered(t *testing.T, node string, change func(path string, body []byte) []byte) string {
	proxy := httptest.NewServer(&httputil.ReverseProxy{
		Rewrite: func(r *httputil.ProxyRequest) {
			r.SetURL(&url.URL{Scheme: "http", Host: strings.TrimPrefix(node, "http://")})
			r.Out.Header.Del("Accept-Encoding")
		},
		ModifyResponse: func(r *http.Response) error {
			defer r.Body.Close()
			body, err := io.ReadAll(r.Body)
			r.Body = io.NopCloser(bytes.NewReader(change(r.Request.URL.Path, body)))
			r.Header.Del("Content-Length")
			return err
		},
	})
	t.Cleanup(proxy.Close)
	return proxy.URL
}

const oneShortStep = "--raise none --window 1s --client hashes --json"

func TestBenchLoadFindsAWrongScore(t *testing.T) {
	t.Parallel()
	node := serve(t)
	proxy := tampered(t, node, func(path string, body []byte) []byte {
		if path != "/query_by_hash" {
			return body
		}
		return bytes.ReplaceAll(body, []byte(`{"0":`), []byte(`{"0":1`))
	})
	code, _, errs := kvcluster(t, smallLoad(t, proxy, oneShortStep)...)
	if code != exitFailed || !strings.Contains(errs, "a score was not true") || len(workersAt(t, node)) > 0 {
		t.Errorf("exit code %d\n%s", code, errs)
	}
}

func TestBenchLoadDoesNotHoldIfEventsStayUnread(t *testing.T) {
	t.Parallel()
	var playing atomic.Bool
	markerScore := regexp.MustCompile(`:16([,}])`)
	proxy := tampered(t, serve(t), func(path string, body []byte) []byte {
		playing.CompareAndSwap(false, path == "/query_by_hash")
		if path != "/query" || !playing.Load() {
			return body
		}
		return markerScore.ReplaceAll(body, []byte(":0$1"))
	})
	code, out, errs := kvcluster(t, smallLoad(t, proxy, oneShortStep)...)
	if r := parsed[loadbench.Result](t, out); code != exitFailed || r.Held != nil || r.Limit == nil {
		t.Errorf("exit code %d\n%s%s", code, out, errs)
	}
}

func TestBenchLoadAddsNothingToAFullNodeAndPrintsNoPassword(t *testing.T) {
	t.Parallel()
	proxy := tampered(t, serve(t), func(path string, body []byte) []byte {
		if path == "/register" {
			t.Error("a worker was registered")
		}
		return regexp.MustCompile(`"memory_needed_bytes"`).ReplaceAll(body, []byte(`"memory_fill":0.99,$0`))
	})
	code, out, errs := kvcluster(t, smallLoad(t, strings.Replace(proxy, "//", "//user:secret@", 1), oneShortStep)...)
	if code != exitFailed || !strings.Contains(out, "99 % full") || strings.Contains(out+errs, "secret") {
		t.Errorf("exit code %d\n%s%s", code, out, errs)
	}
}

func TestBenchLoadStopsWhenOtherWorkersAppear(t *testing.T) {
	t.Parallel()
	var playing atomic.Bool
	proxy := tampered(t, serve(t), func(path string, body []byte) []byte {
		playing.CompareAndSwap(false, path == "/query_by_hash")
		if path != "/workers" || !playing.Load() {
			return body
		}
		return []byte(`[{"instance_id":"1","model_name":"llama"}]`)
	})
	if code, _, errs := kvcluster(t, smallLoad(t, proxy, oneShortStep)...); code != exitFailed || !strings.Contains(errs, "llama") {
		t.Errorf("exit code %d\n%s", code, errs)
	}
}

func TestBenchLoadNoticesOtherWorkersWithoutItsFirstNode(t *testing.T) {
	t.Parallel()
	node := serve(t)
	var playing atomic.Bool
	laterLists := func(workers string) string {
		return tampered(t, node, func(path string, body []byte) []byte {
			playing.CompareAndSwap(false, path == "/query_by_hash")
			if path != "/workers" || !playing.Load() {
				return body
			}
			return []byte(workers)
		})
	}
	servers := laterLists("unreadable") + "," + laterLists(`[{"instance_id":"1","model_name":"llama"}]`)
	if code, _, errs := kvcluster(t, smallLoad(t, servers, oneShortStep)...); code != exitFailed || !strings.Contains(errs, "llama") {
		t.Errorf("exit code %d\n%s", code, errs)
	}
}

func TestBenchLoadSkipsAnAddressThatIsDown(t *testing.T) {
	t.Parallel()
	servers := fmt.Sprint("127.0.0.1:", closedPort(t), ",", serve(t))
	_, out, errs := kvcluster(t, smallLoad(t, servers, "--raise none --window 1s")...)
	if !regexp.MustCompile(`[\d.]+ of [\d.]+ cores.* [\d.]+ of [\d.]+ GiB`).MatchString(out) {
		t.Errorf("no sizes in\n%s%s", out, errs)
	}
}
