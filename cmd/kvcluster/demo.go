package main

import (
	"context"
	"fmt"
	"math"
	"net"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/chaos/demo"
	"github.com/kvcluster/kvcluster/chaos/rig"
	"github.com/kvcluster/kvcluster/cmd/kvcluster/live"
	"github.com/kvcluster/kvcluster/router/client"
	"github.com/kvcluster/kvcluster/router/server"
)

type demoCmd struct {
	Nodes    int           `help:"Number of nodes." default:"3"`
	Workers  int           `help:"Number of mock workers that play the trace. Six more serve chats." default:"8" short:"n"`
	Listen   string        `help:"HTTP address of the first node, the others take the ports after it; port 0 lets the system choose." default:"127.0.0.1:8090"`
	Trace    string        `help:"Trace to play (Mooncake JSON lines); without it one is generated." type:"existingfile"`
	Speedup  float64       `help:"Seconds of the trace played in one second." default:"20"`
	Duration time.Duration `help:"Stop after this time; 0 = go on until interrupted." default:"0"`
	Period   time.Duration `help:"Refresh interval." default:"1s"`
}

// Help describes the demo.
func (demoCmd) Help() string {
	return `Starts a cluster of nodes and mock workers in mixed formats as separate processes, and shows
their state and the response to a sample query. Simulated users chat with more mock engines
through a proxy. The dashboard's Routing page shows their traffic, and a curl command lets you
join in. Their caches are small, and one system prompt has a timestamp: kvcluster misses finds
both. After ten seconds a batch fills their engines, and waits in the proxy while the chats pass.
Kill a node's process (its number is shown) and watch: the others go on. Ctrl-C ends everything.

Examples:
  kvcluster demo
  kvcluster demo --workers 32 --duration 30s`
}

// Run starts the processes and displays them until interrupted, or until all nodes or the workers exit.
func (c *demoCmd) Run(a *app) error {
	if c.Nodes < 1 || c.Workers < 1 || c.Speedup < 0 || c.Period <= 0 {
		return fmt.Errorf("%w: --nodes and --workers must be at least 1, --period above 0 and --speedup not below", errUsage)
	}
	played, err := demo.LoadTrace(c.Trace)
	if err != nil {
		return err
	}
	dir, err := os.MkdirTemp("", "kvcluster-demo-")
	if err != nil {
		return fmt.Errorf("demo: %w", err)
	}
	defer os.RemoveAll(dir)
	ctx, cancel := context.WithCancel(a.ctx)
	defer cancel()
	if c.Duration > 0 {
		ctx, cancel = context.WithTimeout(ctx, c.Duration)
		defer cancel()
	}
	self, err := os.Executable()
	if err != nil {
		return fmt.Errorf("demo: find this program: %w", err)
	}
	launcher := rig.Launcher{Command: []string{self}, Dir: dir}
	nodes, err := c.startNodes(ctx, a, launcher)
	defer rig.StopAll(nodes)
	if err != nil {
		return err
	}
	var urls []string
	for _, n := range nodes {
		urls = append(urls, n.URL)
	}
	traceFile := filepath.Join(dir, "trace.jsonl")
	if err := demo.WriteTrace(traceFile, played); err != nil {
		return err
	}
	// The replay buffer covers about 15 s at the default speed, so a failover on a busy machine clears no worker.
	args := []string{"mock", "--quiet", "--trace", traceFile, "--register", urls[0], "--workers", strconv.Itoa(c.Workers), "--model", demo.Model, "--repeat=-1", "--buffer=2500", "--speedup", strconv.FormatFloat(c.Speedup, 'g', -1, 64)}
	mock, err := launcher.Run("mock", args...)
	if err != nil {
		return err
	}
	defer mock.Stop()
	s := &demo.Sample{Trace: played, Speedup: c.Speedup, Began: time.Now(), File: filepath.Join(dir, "prompt.json")}
	chat, err := demo.StartChat(ctx, urls, c.proxyAddress(), version)
	if err != nil {
		if ctx.Err() != nil {
			return nil
		}
		return fmt.Errorf("demo: start the proxy: %w", err)
	}
	defer chat.Stop()
	fmt.Fprint(a.stdout, routingLine(nodes[0]), missesLine(nodes[0]), chatCommand(chat))
	return c.watch(ctx, a, urls, s, chat, nodes, mock)
}

// startNodes starts the cluster: the first node bootstraps it, and the others join.
func (c *demoCmd) startNodes(ctx context.Context, a *app, l rig.Launcher) (nodes []*rig.Node, err error) {
	host, port, err := net.SplitHostPort(c.Listen)
	if err != nil {
		return nil, fmt.Errorf("%w: --listen %q is not host:port", errUsage, c.Listen)
	}
	first, err := strconv.Atoi(port)
	if err != nil {
		return nil, fmt.Errorf("%w: --listen: port %q is not a number", errUsage, port)
	}
	// The nodes share this machine, so divide its cores among them. More threads would only add overhead.
	l.Env = []string{fmt.Sprint("GOMAXPROCS=", max(1, runtime.NumCPU()/c.Nodes))}
	for i := range c.Nodes {
		name := fmt.Sprintf("n%d", i+1)
		listen := c.Listen
		if first > 0 {
			listen = net.JoinHostPort(host, strconv.Itoa(first+i))
		}
		flags := []string{"--listen", listen, "--cluster", "demo", "--stripe-from", "5000"}
		if i == 0 && first > 0 && isFree(demoSeed) {
			flags = append(flags, "--gossip", demoSeed)
		}
		n, err := l.Start(ctx, name, flags...)
		if err != nil {
			if first > 0 && strings.Contains(err.Error(), server.ErrAddressInUse.Error()) {
				err = fmt.Errorf("%w: %s demo --listen %s:0 takes free ones", err, os.Args[0], host)
			}
			return nodes, fmt.Errorf("demo: %w", err)
		}
		nodes = append(nodes, n)
		fmt.Fprintf(a.stdout, "node %s at %s, process %d\n", name, n.URL, n.PID())
	}
	fmt.Fprintf(a.stdout, "add a node: %s join %s --cluster demo --name n%d --listen 127.0.0.1:0 --data \"$(mktemp -d)\"\n", os.Args[0], l.Seed, c.Nodes+1)
	return nodes, nil
}

// demoSeed is where `kvcluster join 127.0.0.1` expects a member.
const demoSeed = "127.0.0.1:7946"

func isFree(address string) bool {
	l, err := net.Listen("tcp", address)
	return err == nil && l.Close() == nil
}

// watch draws until ctx is done. The demo invites killing nodes, so it fails only if all nodes or the mock
// workers have exited.
func (c *demoCmd) watch(ctx context.Context, a *app, urls []string, s *demo.Sample, chat *demo.Chat, nodes []*rig.Node, mock *rig.Process) error {
	cl, err := client.New(strings.Join(urls, ","), 10*time.Second)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var left atomic.Int32
	left.Store(int32(len(nodes)))
	for _, p := range nodes {
		go func() {
			<-p.Ended()
			if left.Add(-1) == 0 {
				cancel()
			}
		}()
	}
	go func() {
		<-mock.Ended()
		cancel()
	}()
	fmt.Fprintf(a.stdout, "%d mock workers: %d play a trace, and %d serve chats through the proxy\n", c.Workers+demo.ChatEngines, c.Workers, demo.ChatEngines)
	fmt.Fprintf(a.stdout, "dashboard at %s/ui; Ctrl-C stops everything\n", urls[0])
	go s.Run(ctx, cl, c.Period)
	command := sampleCommand(os.Args[0], s.File, urls)
	onScreen, drawn := false, 0
	draw := live.Screen(a.stdout, cl, func(lines int) string {
		onScreen = true
		head := processLines(nodes, lines < fullFooterLines) + chat.Waits() + chatCommand(chat)
		return head + sampleText(s.Latest(), command, lines-strings.Count(head, "\n"))
	})
	err = live.Watch(ctx, cl, c.Period, 0, func(prev, now *live.Snapshot) error {
		drawn++
		if !onScreen && drawn%linesPerReminder == 0 {
			fmt.Fprint(a.stdout, processLines(nodes, true), chat.Waits(), chatCommand(chat))
		}
		return draw(prev, now)
	})
	if !onScreen && (err == nil || ctx.Err() != nil) { // on a terminal it would scroll the health lines away
		fmt.Fprintln(a.stdout)
		fmt.Fprint(a.stdout, sampleText(s.Latest(), command, math.MaxInt))
	}
	if left.Load() == 0 {
		for _, p := range nodes {
			if exited := p.Failure(); exited != nil {
				return exited
			}
		}
	}
	if exited := mock.Failure(); exited != nil {
		return exited
	}
	return err
}

// linesPerReminder keeps the instructions in sight where status lines scroll, as in a pipe.
const linesPerReminder = 10

// fullFooterLines is the footer height from which each node gets its own line.
const fullFooterLines = 17

// processLines lists the nodes' process IDs. The brief form names only the last live node.
func processLines(nodes []*rig.Node, brief bool) string {
	up := slices.DeleteFunc(slices.Clone(nodes), func(n *rig.Node) bool { return !n.Running() })
	if brief && len(up) > 0 {
		last := up[len(up)-1]
		return fmt.Sprintf("dashboard at %s/ui#routing   to kill %s: kill -9 %d\n", up[0].URL, last.Name, last.PID())
	}
	var b strings.Builder
	for _, n := range nodes {
		state := "ended"
		if n.Running() {
			state = fmt.Sprintf("process %d   try: kill -9 %[1]d", n.PID())
		}
		fmt.Fprintf(&b, "%s dashboard at %s/ui   %s\n", n.Name, n.URL, state)
	}
	if len(up) > 0 {
		b.WriteString(routingLine(up[0]) + missesLine(up[0]))
	}
	return b.String() + "\n"
}

func routingLine(n *rig.Node) string {
	return fmt.Sprintf("watch simulated users chat at %s/ui#routing\n", n.URL)
}

func missesLine(n *rig.Node) string {
	return fmt.Sprintf("see why their prompts miss: %s misses -s %s\n", os.Args[0], strings.TrimPrefix(n.URL, "http://"))
}

// proxyAddress is the port after the nodes', or a free one.
func (c *demoCmd) proxyAddress() string {
	host, port, _ := net.SplitHostPort(c.Listen) // startNodes has validated it
	if first, _ := strconv.Atoi(port); first > 0 {
		port = strconv.Itoa(first + c.Nodes)
	}
	return net.JoinHostPort(host, port)
}

// chatCommand returns a command to paste, in lines that fit a terminal.
func chatCommand(chat *demo.Chat) string {
	return fmt.Sprintf(`chat with the %d workers behind the proxy (repeat it to see cached_tokens):
  curl -i %s/v1/chat/completions --json '{"model":"chat",
    "messages":[{"role":"user","content":"Which worker has this cached?"}]}'
`, demo.ChatEngines, chat.Address)
}

// sampleCommand returns the sample query as a command to paste, in lines that a terminal does not wrap. It
// lists up to three nodes, because the user may kill some.
func sampleCommand(program, promptFile string, urls []string) string {
	servers := strings.ReplaceAll(strings.Join(urls[:min(len(urls), 3)], ","), "http://", "")
	return fmt.Sprintf("  %s query -m demo -f %s \\\n    -s %s", program, promptFile, servers)
}

// sampleText returns the sample query and its response in at most the given number of lines. A long response is
// truncated to the best workers. The command to paste is included only if both fit.
func sampleText(latest *demo.Response, command string, lines int) string {
	title := "sample query:\n"
	var response strings.Builder
	if latest != nil {
		title = fmt.Sprintf("sample query (a recent prompt, %d tokens):\n", latest.Tokens)
		if latest.Err != nil {
			fmt.Fprintln(&response, latest.Err)
		} else {
			_ = printScores(&response, *latest.Scores, latest.Tokens) // a Builder never fails
		}
	}
	if command += "\n"; lines >= 5+strings.Count(command, "\n") {
		title += command
	}
	left, rows := lines-strings.Count(title, "\n"), strings.SplitAfter(response.String(), "\n")
	if len(rows)-1 > left { // the last element is empty
		left = max(0, left-1)
		return title + strings.Join(rows[:left], "") + fmt.Sprintf("and %d more lines\n", len(rows)-1-left)
	}
	return title + response.String()
}
