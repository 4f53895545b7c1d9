package deploy

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"
)

// binary describes the built command: its help, its metrics and its exit code after a crash.
type binary struct {
	path          string
	commands      map[string]command
	samples       []string // of the /metrics of a node, a proxy and a query server, name and labels
	crashExitCode int      // as after a panic
}

// command is the parsed help of one subcommand.
type command struct {
	flags       map[string]bool // true if the flag takes a value
	variables   map[string]bool
	positionals int
	optional    int  // how many of the positionals are optional
	repeats     bool // the last positional may be repeated
}

var (
	commandLine = regexp.MustCompile(`(?m)^  ([a-z]+) {2,}\S`)
	flagLine    = regexp.MustCompile(`(?m)^ {2,6}(?:-\w, +)?--(\[no-\])?([a-z][a-z0-9-]*)(=?)`) // a wrapped description is indented further
	variable    = regexp.MustCompile(`\$([A-Z][A-Z0-9_]+)`)
	usageLine   = regexp.MustCompile(`(?m)^Usage: .*$`)
)

func compile(t *testing.T) (path string) {
	t.Helper()
	path = filepath.Join(t.TempDir(), "kvcluster")
	if out, err := exec.Command("go", "build", "-o", path, "../cmd/kvcluster").CombinedOutput(); err != nil {
		t.Fatalf("build: %v\n%s", err, out)
	}
	return path
}

// build builds the binary and parses its help. It also scrapes the metrics of a one-node cluster with one
// registered worker.
func build(t *testing.T) *binary {
	t.Helper()
	b := &binary{path: compile(t), commands: map[string]command{}}
	for _, m := range commandLine.FindAllStringSubmatch(b.help(t), -1) {
		b.commands[m[1]] = parseHelp(b.help(t, m[1]))
	}
	for _, name := range []string{"load", "goodput"} {
		b.commands["bench "+name] = parseHelp(b.help(t, "bench", name))
	}
	for _, name := range []string{"serve", "join", "mock", "register", "members"} {
		if len(b.commands[name].flags) < 5 {
			t.Fatalf("help of %s is not understood: %+v", name, b.commands[name])
		}
	}
	b.crashExitCode = b.crash(t)
	b.samples = b.scrape(t)
	return b
}

// crash makes the Go runtime abort a node, and returns the exit code.
func (b *binary) crash(t *testing.T) int {
	t.Helper()
	node := exec.CommandContext(t.Context(), b.path, "serve", "--listen", "127.0.0.1:0")
	log, err := node.StderrPipe()
	if err := errors.Join(err, node.Start()); err != nil {
		t.Fatal(err)
	}
	_, err = log.Read(make([]byte, 1)) // the runtime has started
	if err := errors.Join(err, node.Process.Signal(syscall.SIGQUIT)); err != nil {
		t.Fatal(err)
	}
	if stacks, _ := io.ReadAll(log); node.Wait() == nil || !strings.Contains(string(stacks), "goroutine ") {
		t.Fatalf("the node did not crash:\n%s", stacks)
	}
	return node.ProcessState.ExitCode()
}

func (b *binary) help(t *testing.T, args ...string) string {
	t.Helper()
	out, err := exec.Command(b.path, append(args, "--help")...).CombinedOutput()
	if err != nil {
		t.Fatalf("%v --help: %v\n%s", args, err, out)
	}
	return string(out)
}

func parseHelp(help string) command {
	c := command{flags: map[string]bool{}, variables: map[string]bool{}}
	for _, m := range flagLine.FindAllStringSubmatch(help, -1) {
		c.flags[m[2]] = m[3] != ""
		if m[1] != "" {
			c.flags["no-"+m[2]] = false
		}
	}
	for _, m := range variable.FindAllStringSubmatch(help, -1) {
		c.variables[m[1]] = true
	}
	c.positionals = strings.Count(usageLine.FindString(help), "<")
	c.optional = strings.Count(usageLine.FindString(help), "[<")
	c.repeats = strings.Contains(usageLine.FindString(help), "> ...")
	return c
}

// check validates a command line, given without the program name.
func (b *binary) check(args []string) error {
	if len(args) == 0 {
		return errors.New("no command")
	}
	if len(args) > 1 && args[0] == "bench" {
		args = append([]string{"bench " + args[1]}, args[2:]...)
	}
	c, ok := b.commands[args[0]]
	if !ok {
		return fmt.Errorf("kvcluster has no command %q", args[0])
	}
	positionals := 0
	for rest := args[1:]; len(rest) > 0; rest = rest[1:] {
		name, isFlag := strings.CutPrefix(rest[0], "--")
		if !isFlag {
			positionals++
			continue
		}
		name, _, inline := strings.Cut(name, "=")
		valued, known := c.flags[name]
		switch {
		case !known:
			return fmt.Errorf("kvcluster %s has no flag --%s", args[0], name)
		case inline && !valued:
			return fmt.Errorf("kvcluster %s: --%s takes no value", args[0], name)
		case valued && !inline:
			if len(rest) == 1 {
				return fmt.Errorf("kvcluster %s: --%s needs a value", args[0], name)
			}
			rest = rest[1:]
		}
	}
	if positionals > c.positionals && !c.repeats || positionals < c.positionals-c.optional {
		return fmt.Errorf("kvcluster %s takes %d arguments, not %d: %q", args[0], c.positionals, positionals, args)
	}
	return nil
}

// scrape runs a node, a proxy and a query server briefly and returns the samples of their metrics.
func (b *binary) scrape(t *testing.T) (samples []string) {
	t.Helper()
	dir := t.TempDir()
	address := filepath.Join(dir, "address")
	args := []string{"serve", "--listen", "127.0.0.1:0", "--address-file", address, "--data", filepath.Join(dir, "data"),
		"--workers", "1=tcp://127.0.0.1:1", "--block-size", "16", "--zone", "a"}
	for _, port := range []string{"--gossip", "--raft", "--link"} {
		args = append(args, port, "127.0.0.1:0")
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	var log strings.Builder
	node := exec.CommandContext(ctx, b.path, args...)
	node.Stdout, node.Stderr = &log, &log
	if err := node.Start(); err != nil {
		t.Fatal(err)
	}
	var problem string
	for ctx.Err() == nil {
		if samples, problem = metricsOf(address, "kvcluster_stream_sequence_gaps_total"); problem == "" {
			break
		}
		select {
		case <-ctx.Done():
		case <-time.After(20 * time.Millisecond):
		}
	}
	if problem == "" {
		var routed []string
		routed, problem = b.scrapeProxy(ctx, address)
		samples = append(samples, routed...)
	}
	if problem == "" {
		var measured []string
		measured, problem = scrapeMisses(ctx, address)
		samples = append(samples, measured...)
	}
	if problem == "" {
		var served []string
		served, problem = b.scrapeQueryServer(ctx, address)
		samples = append(samples, served...)
	}
	stopped := node.Process.Signal(syscall.SIGTERM)
	if err := node.Wait(); problem != "" || stopped != nil || err != nil {
		t.Fatalf("node: %s; signal: %v, end: %v; its log:\n%s", problem, stopped, err, log.String())
	}
	return samples
}

// metricsOf scrapes the process whose address is in a file. problem is "" once a sample begins with awaited.
func metricsOf(file, awaited string) (samples []string, problem string) {
	at, err := os.ReadFile(file)
	if err != nil {
		return nil, err.Error()
	}
	resp, err := http.Get("http://" + string(at) + "/metrics")
	if err != nil {
		return nil, err.Error()
	}
	defer resp.Body.Close()
	lines := bufio.NewScanner(io.LimitReader(resp.Body, 8<<20))
	found := false
	for lines.Scan() {
		if line := lines.Text(); !strings.HasPrefix(line, "#") {
			sample := line[:strings.LastIndexByte(line, ' ')]
			found = found || strings.HasPrefix(sample, awaited)
			samples = append(samples, sample)
		}
	}
	if !found {
		return nil, fmt.Sprintf("no %s among %d samples", awaited, len(samples))
	}
	return samples, ""
}
