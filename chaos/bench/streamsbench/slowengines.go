package streamsbench

import (
	"fmt"
	"io"
	"net/http"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/chaos/bench/driver"
	"github.com/kvcluster/kvcluster/chaos/rig"
)

const (
	slowEngineCount, slowSlots = 2, 8
	// The rates are tokens a second: of a request's output on an idle engine, and of prompts.
	slowDecodeRate, slowPrefillRate = 4, 4000
	// engineStartTimeout covers the first start of vLLM, which compiles its Python files.
	engineStartTimeout = 15 * time.Minute
)

// slowEngines is engines as processes. They serve one trial after another.
type slowEngines struct {
	*bench.Scenario
	kvcluster string
	vllm      []string
	dir       string
	processes []*rig.Process
	urls      []string
}

func newSlowEngines(s *bench.Scenario, q Queue) *slowEngines {
	e := &slowEngines{Scenario: s, kvcluster: q.Kvcluster, vllm: q.VLLM, dir: s.TempDir()}
	s.Cleanup(func() { e.killFrom(0) })
	return e
}

func (e *slowEngines) kind() string {
	if e.vllm != nil {
		return "vLLM"
	}
	return "mock"
}

// startMissing returns once the fleet is complete.
func (e *slowEngines) startMissing() {
	for i := len(e.processes); i < slowEngineCount; i++ {
		address, command := e.command()
		l := rig.Launcher{Command: command, Dir: e.dir}
		flags := []string{fmt.Sprint("--slots=", slowSlots), fmt.Sprint("--decode-rate=", slowDecodeRate), fmt.Sprint("--prefill-rate=", slowPrefillRate)}
		e.processes = append(e.processes, bench.Must(l.Run(fmt.Sprint("engine", i), flags...)))
		e.urls = append(e.urls, "http://"+address)
	}
	for i, p := range e.processes {
		bench.Check(e.Poll(engineStartTimeout, func() error {
			bench.Check(p.Failure())
			return p.AwaitHTTP(e, e.urls[i]+"/health")
		}))
	}
}

// command returns the HTTP address of a new engine, and what starts it. The engine takes the next two ports for its events.
func (e *slowEngines) command() (address string, command []string) {
	const ports = 3
	var free []string
	bench.Check(e.Poll(time.Minute, func() error {
		free = bench.Must(rig.FreeAddresses(ports))
		if bench.Must(strconv.Atoi(port(free[ports-1])))-bench.Must(strconv.Atoi(port(free[0]))) != ports-1 {
			return fmt.Errorf("found no %d consecutive free ports", ports)
		}
		return nil
	}))
	if e.vllm != nil {
		return free[0], append(slices.Clone(e.vllm), "--serve", e.TempDir(), "--port", port(free[0]))
	}
	return free[0], []string{e.kvcluster, "mock", "--chat", "--workers=1", "--model", slowModel, "--base-port", port(free[0])}
}

func (e *slowEngines) killHalf() { e.killFrom(len(e.processes) / 2) }

// killFrom kills the engines from an index on, with the processes that they have started.
func (e *slowEngines) killFrom(first int) {
	for _, p := range e.processes[first:] {
		_ = syscall.Kill(-p.PID(), syscall.SIGKILL) // fails only if the whole group has ended
		p.Kill()
	}
	e.processes = e.processes[:first]
	e.urls = e.urls[:first]
}

var generatedTokens = regexp.MustCompile(`(?m)^vllm:generation_tokens_total(?:\{.*\})? (\S+)$`)

// generated returns the output tokens of all engines so far.
func (e *slowEngines) generated() (tokens float64) {
	direct := &http.Client{Transport: &http.Transport{DisableKeepAlives: true}, Timeout: requestTimeout}
	for _, url := range e.urls {
		res := bench.Must(direct.Get(url + "/metrics"))
		text, err := io.ReadAll(res.Body)
		res.Body.Close()
		bench.Check(err)
		match := generatedTokens.FindSubmatch(text)
		bench.Require(match != nil, bench.ErrCluster, "%s/metrics has no count of generated tokens", url)
		tokens += bench.Must(strconv.ParseFloat(string(match[1]), 64))
	}
	return tokens
}

// startProxies starts an index node, and the trial's proxies as peers. It returns their URLs.
func (t *trial) startProxies(s *bench.Scenario, binary string, flags ...string) (urls []string) {
	index := driver.Start(s, driver.Config{Command: []string{binary}}, 1)
	listen := bench.Must(rig.FreeAddresses(t.replicas))
	metrics := bench.Must(rig.FreeAddresses(t.replicas))
	command := []string{binary, "proxy", "--server", index.Servers(), "--load-peers", strings.Join(metrics, ",")}
	l := rig.Launcher{Command: slices.Concat(command, t.engines.urls, flags), Dir: index.Dir}
	for i := range t.replicas {
		p := bench.Must(l.Run(fmt.Sprint("proxy", i), "--listen", listen[i], "--metrics-listen", metrics[i]))
		s.Cleanup(func() { p.Kill() })
		bench.Check(p.AwaitHTTP(s, "http://"+metrics[i]+"/ready"))
		urls = append(urls, "http://"+listen[i])
	}
	s.Sleep(settleTime)
	return urls
}
