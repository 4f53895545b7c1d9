package stream

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/datadriven"

	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/reference"
	"github.com/kvcluster/kvcluster/indexer/sink"
	"github.com/kvcluster/kvcluster/shard"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// TestScripts runs the scenarios in testdata/ownership on two managers, a and b, and the real Raft
// state machine, in virtual time. `go test -run TestScripts -rewrite` records the output again.
//
//	register [no-replay]            register the worker at a
//	store|remove PATH [lost=NODE]   publish a batch; each letter is a block, and PARENT/BLOCKS extends a path
//	restart [in-place]              begin a new engine run; in-place keeps the connections
//	disconnect|connect              the engine's connections to both nodes
//	offer|assign NODE               the leader begins a handover or a failover
//	cancel|force                    the leader ends a handover
//	block|unblock WHAT...           raft, adoption, or view=NODE, events=NODE, links=NODE
//	break adoption|raft             make them fail; unblock repairs them
//	wait DURATION
//	query PATH
//
// Every command advances the clock by scriptSettle, and prints the phase changes, proposals and frames.
func TestScripts(t *testing.T) {
	files, err := filepath.Glob("testdata/ownership/*")
	if err != nil || len(files) == 0 {
		t.Fatalf("no scripts: %v", err)
	}
	for _, file := range files {
		t.Run(filepath.Base(file), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newScriptCluster(t)
				defer c.stop()
				datadriven.RunTest(t, file, c.execute)
			})
		})
	}
}

const (
	scriptStep   = 5 * time.Millisecond // the latency of Raft and of the owners
	scriptSettle = 400 * time.Millisecond
)

// scriptCluster simulates Raft, the owners and the engine. Only the test's goroutine acts for them, between
// steps, so that the output does not depend on the scheduler.
type scriptCluster struct {
	fakeOwners
	state   *state.State
	nodes   []*scriptNode
	stop    func()
	blocked map[string]bool // guarded by w.mu
	broken  map[string]bool
	out     []string
}

type scriptNode struct {
	c       *scriptCluster
	name    string
	m       *Manager
	engine  *mockEngine // this node's connection to the engine
	view    *state.View
	delayed []stored
	// Guarded by w.mu.
	lines     []string
	proposals []func()
	adoptions []func()
}

func newScriptCluster(t *testing.T) *scriptCluster {
	c := &scriptCluster{state: state.New(), blocked: map[string]bool{}, broken: map[string]bool{}}
	c.cursors, c.positions = map[indexer.Slot]Cursor{}, map[replicaKey]indexer.Header{}
	c.w = &world{t: t, model: "m"}
	c.w.index = reference.New(reference.Config{OnFault: func(h indexer.Header, err error) { t.Errorf("frame %+v: %v", h, err) }})
	c.commit(state.Command{Bootstrap: &state.BootstrapConfig{ClusterID: "c", Partitions: 8, Replicas: 2}, Protocol: state.LatestProtocol})
	ctx, cancel := context.WithCancel(t.Context())
	c.stop = func() {
		cancel()
		time.Sleep(time.Minute) // timers end
		for _, fault := range c.w.faults {
			t.Error(fault)
		}
	}
	for _, name := range []string{"a", "b"} {
		c.commit(state.Command{Introduce: &state.Member{Name: name, ServerID: name, Boot: 1}})
		n, net := &scriptNode{c: c, name: name}, newScriptNet()
		n.engine = &mockEngine{net: net, endpoint: "tcp://e:1", replay: "tcp://e:2"}
		net.engines[n.engine.endpoint], net.replays[n.engine.replay] = n.engine, n.engine
		deps := currentProtocol(Deps{
			Network: net, Log: n, Failover: n, Cursor: c.cursor,
			NewWriter: func() sink.Writer {
				return scriptWriter{positionChecker{sink.Local{Writer: c.w.index.NewWriter()}, &c.fakeOwners}, n}
			},
			Ready:  n.ready,
			Logger: slog.New(phaseHandler{n}),
		})
		var err error
		n.m, err = New(Config{Layout: shard.Layout{Partitions: 8}, ProbeAfter: -1}, deps)
		if err != nil {
			t.Fatal(err)
		}
		go n.m.Run(ctx)
		c.nodes = append(c.nodes, n)
	}
	return c
}

func (c *scriptCluster) commit(cmd state.Command) error {
	return c.state.Apply(c.state.Index()+1, cmd).Err()
}

func (c *scriptCluster) execute(t *testing.T, d *datadriven.TestData) string {
	c.out = nil
	arg, settle := "", scriptSettle
	if len(d.CmdArgs) > 0 {
		arg = d.CmdArgs[0].Key
	}
	var err error
	switch d.Cmd {
	case "register":
		r := catalog.Registration{Worker: "w1", Group: catalog.GroupKey{Model: "m", RoutingGroup: "default"}, BlockSize: testBlock, Endpoint: "tcp://e:1"}
		if arg != "no-replay" {
			r.ReplayEndpoint = "tcp://e:2"
		}
		err = c.commit(state.Command{Register: &state.Registration{Node: "a", Registration: r}})
	case "store", "remove":
		c.publish(d)
	case "restart":
		for _, n := range c.nodes {
			if n.engine.next, n.engine.buffer = 0, nil; arg != "in-place" {
				n.delayed = nil
				n.engine.restart(0)
			}
		}
	case "disconnect":
		for _, n := range c.nodes {
			n.engine.disconnect()
		}
	case "connect":
		for _, n := range c.nodes {
			n.engine.connect()
		}
	case "assign":
		err = c.commit(state.Command{Assign: &state.Assign{Source: c.source().ID, Node: arg}})
	case "offer", "cancel", "force":
		a := c.state.View().Assignments[c.source().ID]
		step := state.HandoverStep(slices.Index(stepNames, d.Cmd))
		err = c.commit(state.Command{Handover: &state.AdvanceHandover{Source: c.source().ID, AssignmentEpoch: a.AssignmentEpoch, ID: a.Handover.ID, Step: step, To: arg}})
	case "block", "unblock", "break":
		c.w.mu.Lock()
		for _, what := range d.CmdArgs {
			c.blocked[what.String()], c.broken[what.String()] = d.Cmd == "block", d.Cmd == "break"
		}
		c.w.mu.Unlock()
	case "wait":
		settle, err = time.ParseDuration(arg)
	case "query":
		return c.query(arg)
	default:
		err = errors.New("unknown command")
	}
	if err != nil {
		d.Fatalf(t, "%s: %v", d.Cmd, err)
	}
	for range settle / scriptStep {
		c.step()
	}
	return strings.Join(c.out, "\n")
}

func (c *scriptCluster) source() catalog.Source { return c.state.View().Catalog.Sources()[0] }

func (c *scriptCluster) publish(d *datadriven.TestData) {
	path := d.CmdArgs[0].Key
	payload := batch(remove(path))
	if i := strings.IndexByte(path, '/'); d.Cmd == "store" {
		payload = batch(store(path[:max(i, 0)], path[i+1:]))
	}
	lost, _ := d.Arg("lost")
	for _, n := range c.nodes {
		if seq := n.engine.record(payload); !slices.Contains(lost.Vals, n.name) {
			n.delayed = append(n.delayed, stored{seq, payload})
		}
	}
}

// step delivers what is not blocked, and collects the nodes' output.
func (c *scriptCluster) step() {
	for _, n := range c.nodes {
		if v := c.state.View(); n.view != v && !c.blocked["view="+n.name] {
			n.m.Follow(v, n.view, n.name)
			n.view = v
		}
		c.collect()
		for ; len(n.delayed) > 0 && !c.blocked["events="+n.name]; n.delayed = n.delayed[1:] {
			n.engine.send(n.delayed[0].seq, n.delayed[0].payload)
		}
		c.collect()
	}
	time.Sleep(scriptStep)
	for _, n := range c.nodes {
		c.serve("raft", &n.proposals)
		c.serve("adoption", &n.adoptions)
	}
	c.collect()
}

func (c *scriptCluster) serve(what string, queue *[]func()) {
	c.collect()
	if c.blocked[what] {
		return
	}
	c.w.mu.Lock()
	requests := *queue
	*queue = nil
	c.w.mu.Unlock()
	for _, respond := range requests {
		respond()
	}
}

func (c *scriptCluster) collect() {
	synctest.Wait()
	c.w.mu.Lock()
	defer c.w.mu.Unlock()
	for _, n := range c.nodes {
		c.out, n.lines = append(c.out, n.lines...), nil
	}
}

// query prints the score, and the marks that a response would have.
func (c *scriptCluster) query(path string) string {
	out := fmt.Sprint("score ", c.w.scoresIn(c.state.View().Catalog, tokens(path), "", "")[catalog.Holder{Worker: "w1"}])
	r := c.source().Ranks[0]
	if r.CatchingUp {
		out += ", catching up"
	}
	if r.Condition != catalog.Current {
		out += ", " + conditionNames[r.Condition]
	}
	return out
}

var (
	stepNames      = []string{"", "offer", "subscribed", "release", "finish", "cancel", "force"}
	conditionNames = []string{"current", "replaying", "gap", "disconnected", "paused", "dead", "untracked"}
)

func (n *scriptNode) printf(format string, args ...any) {
	n.c.w.mu.Lock()
	defer n.c.w.mu.Unlock()
	n.lines = append(n.lines, n.name+" "+fmt.Sprintf(format, args...))
}

func (n *scriptNode) ready() bool {
	n.c.w.mu.Lock()
	defer n.c.w.mu.Unlock()
	return !n.c.blocked["links="+n.name]
}

func (n *scriptNode) enqueue(queue *[]func(), request func()) {
	n.c.w.mu.Lock()
	defer n.c.w.mu.Unlock()
	*queue = append(*queue, request)
}

func (n *scriptNode) propose(text string, cmd state.Command, done func(error)) {
	n.printf("proposes %s", text)
	n.enqueue(&n.proposals, func() {
		if n.c.broken["raft"] {
			done(errNoLeader)
		} else {
			done(n.c.commit(cmd))
		}
	})
}

func (n *scriptNode) NewIncarnation(worker string, rank uint32, incarnation, epoch uint64, done func(error)) {
	n.propose("a new incarnation", state.Command{NewIncarnation: &state.NewIncarnation{Worker: worker, Rank: rank, Incarnation: incarnation, AssignmentEpoch: epoch}}, done)
}

func (n *scriptNode) CaughtUp(worker string, rank uint32, incarnation, epoch uint64, done func(error)) {
	n.propose("caught up", state.Command{CaughtUp: &state.CaughtUp{Worker: worker, Rank: rank, Incarnation: incarnation, AssignmentEpoch: epoch}}, done)
}

func (n *scriptNode) Discover(source uint64, rank uint32, done func(error)) {
	n.propose("a new rank", state.Command{Discover: &state.Discover{Source: source, Rank: rank}}, done)
}

// Purged leaves the slot ID retired, because the script does not simulate the owners' purge.
func (n *scriptNode) Purged(_ catalog.Retired, done func(error)) { done(nil) }

func (n *scriptNode) SetCondition(worker string, rank uint32, incarnation, epoch uint64, s catalog.Condition, done func(error)) {
	n.propose("standing "+conditionNames[s], state.Command{Condition: &state.SetCondition{Worker: worker, Rank: rank, Incarnation: incarnation, AssignmentEpoch: epoch, Condition: s}}, done)
}

func (n *scriptNode) SetDoubts(d state.SetDoubts, done func(error)) {
	n.propose(fmt.Sprintf("doubts %q", d.Doubts), state.Command{Doubts: &d}, done)
}

func (n *scriptNode) AdvanceHandover(step state.AdvanceHandover, done func(error)) {
	text := stepNames[step.Step]
	if step.Position.Set {
		text += fmt.Sprint(" at batch ", step.Position.Sequence)
	}
	n.propose(text, state.Command{Handover: &step}, done)
}

func (n *scriptNode) Adopt(group indexer.GroupID, slot indexer.Slot, incarnation, _ uint64, done func(Inheritance, error)) {
	n.printf("fences the owners")
	n.enqueue(&n.adoptions, func() {
		if n.c.broken["adoption"] {
			done(Inheritance{}, errors.New("no in-sync replica"))
		} else {
			done(n.c.inheritance(group, slot, incarnation))
		}
	})
}

type scriptWriter struct {
	sink.Writer
	n *scriptNode
}

func (w scriptWriter) Write(f indexer.Frame) error {
	if h := f.Header(); clears(f) {
		w.n.printf("clears slot %d", h.Slot)
	} else {
		w.n.printf("writes batch %d to slot %d", indexer.LastBatch(h.Sequence), h.Slot)
	}
	return w.Writer.Write(f)
}

// phaseHandler prints the debug records of phase changes.
type phaseHandler struct{ n *scriptNode }

func (phaseHandler) Enabled(_ context.Context, l slog.Level) bool { return l == slog.LevelDebug }
func (h phaseHandler) WithAttrs([]slog.Attr) slog.Handler         { return h }
func (h phaseHandler) WithGroup(string) slog.Handler              { return h }

func (h phaseHandler) Handle(_ context.Context, r slog.Record) error {
	for a := range r.Attrs {
		if a.Key == "phase" {
			h.n.printf("%s is %v", strings.TrimSuffix(r.Message, " phase changed"), a.Value)
		}
	}
	return nil
}
