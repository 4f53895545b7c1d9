package fleetbench

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/rpc"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/chaos/bench/driver"
	"github.com/kvcluster/kvcluster/chaos/bench/pacedfleet"
	"github.com/kvcluster/kvcluster/chaos/rig"
	"github.com/kvcluster/kvcluster/router/client"
)

const (
	// generatorWorkers need up to 7 descriptors each, within a limit of 20,000.
	generatorWorkers = 2500
	// maxGenerators suffice for maxWorkers and for the engines that phases add.
	maxGenerators   = 32
	maxPromptBlocks = 2000
)

// generator is a process that plays engines.
type generator struct {
	*rig.Process
	rpc *rpc.Client
}

func (e *engines) startGenerator(log string) *generator {
	pair := bench.Must(syscall.Socketpair(syscall.AF_UNIX, syscall.SOCK_STREAM|syscall.SOCK_CLOEXEC, 0))
	ours, theirs := os.NewFile(uintptr(pair[0]), "generator"), os.NewFile(uintptr(pair[1]), "benchmark")
	defer ours.Close()
	defer theirs.Close()
	g := &generator{rpc: rpc.NewClient(bench.Must(net.FileConn(ours)))}
	e.Cleanup(func() { _ = g.rpc.Close() }) // fails only if it is closed already
	cmd := exec.Command(e.program, "generator")
	cmd.Stdin = theirs
	cmd.Env = append(os.Environ(), "GOMAXPROCS=1") // idle threads would spin after each wake-up
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	g.Process = bench.Must(rig.Start(cmd, filepath.Join(e.dir, log)))
	e.Cleanup(func() { g.Kill() })
	return g
}

// call calls a method of Generator.
func call[Reply any](ctx context.Context, g *generator, method string, args any) Reply {
	ctx, cancel := context.WithTimeout(ctx, fleetTimeout)
	defer cancel()
	reply := new(Reply)
	var err error
	select {
	case done := <-g.rpc.Go("Generator."+method, args, reply, make(chan *rpc.Call, 1)).Done:
		err = done.Error
	case <-ctx.Done():
		err = ctx.Err()
	}
	bench.Require(err == nil, bench.ErrCluster, "mock engines: %s: %w", method, errors.Join(err, g.Failure()))
	return *reply
}

// engine is one worker.
type engine struct {
	generator    *generator
	index        int // in its generator
	registration client.Registration
}

// group is the workers with the numbers from to to-1.
type group struct{ from, to int }

func (g group) len() int { return g.to - g.from }

// presence is what a response must say about a worker.
type presence uint8

const (
	absent     presence = iota // nothing
	changing                   // anything up to its cache, because it comes or goes
	registered                 // its exact score
)

// engines are the mock engines of one run. They are numbered in the order of opening.
type engines struct {
	*bench.Scenario
	program, dir string
	config       pacedfleet.Config // of all generators
	generators   []*generator      // closed ones too; only the current phase uses them

	mu        sync.Mutex // guards the fields below
	all       []engine
	presences []presence // replaced, never modified
}

// open starts n engines with full caches of that many blocks. With 0 blocks, they have published nothing.
func (e *engines) open(n, blocks int, rate float64) group { return e.openAs(e.config, n, blocks, rate) }

// openAs is open for engines that differ from the others.
func (e *engines) openAs(c pacedfleet.Config, n, blocks int, rate float64) group {
	first := len(e.snapshot())
	for left := n; left > 0; left -= generatorWorkers {
		c.Workers = min(left, generatorWorkers)
		c.Capacity = blocks
		c.PromptBlocks = min(blocks/4, maxPromptBlocks)
		c.Part, c.Parts = len(e.generators), maxGenerators
		bench.Require(c.Part < maxGenerators, bench.ErrCluster, "the run needs more than %d generators; lower --workers or --window", maxGenerators)
		c.Seed = uint64(c.Part)
		c.Host = fmt.Sprint("127.0.1.", c.Part+1) // one address has too few ports
		g := e.startGenerator(fmt.Sprintf("generator%d.log", c.Part+1))
		e.generators = append(e.generators, g)
		e.add(g, call[[]client.Registration](e, g, "Open", c))
		call[int](e, g, "SetRate", rate)
	}
	return group{first, first + n}
}

func (e *engines) add(g *generator, registrations []client.Registration) {
	e.mu.Lock()
	defer e.mu.Unlock()
	for i, r := range registrations {
		r.Instance = pacedfleet.ID(len(e.all))
		e.all = append(e.all, engine{generator: g, index: i, registration: r})
	}
	e.presences = slices.Concat(e.presences, make([]presence, len(registrations)))
}

func (e *engines) engine(worker int) engine {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.all[worker]
}

// snapshot returns the presence of each worker.
func (e *engines) snapshot() []presence {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.presences
}

func (e *engines) expect(g group, p presence) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.presences = slices.Clone(e.presences)
	for worker := g.from; worker < g.to; worker++ {
		e.presences[worker] = p
	}
}

// setRate sets the event rate of all running engines, and returns the blocks that they hold.
func (e *engines) setRate(rate float64) (held int) {
	for _, g := range e.generators {
		if g.Running() {
			held += call[int](e, g, "SetRate", rate)
		}
	}
	return held
}

// close ends the engines of a group that open returned. They must not be registered.
func (e *engines) close(g group) {
	e.expect(g, absent)
	for worker := g.from; worker < g.to; worker += generatorWorkers {
		e.engine(worker).generator.Kill()
	}
}

// eventTick is the time between two bursts of a generator. Waking up costs more than publishing.
const eventTick = 20 * time.Millisecond

// ServeGenerator plays engines for the benchmark at the other end of conn, until conn or ctx ends.
func ServeGenerator(ctx context.Context, conn io.ReadWriteCloser) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	server := rpc.NewServer()
	if err := server.Register(&Generator{ctx: ctx, probes: map[int]pacedfleet.Probe{}}); err != nil {
		return err
	}
	go func() {
		server.ServeConn(conn)
		cancel()
	}()
	<-ctx.Done()
	return nil
}

// Generator is the RPC service of a process that plays engines. Open must be the first call.
type Generator struct {
	ctx context.Context

	mu        sync.Mutex // guards the fields below
	fleet     *pacedfleet.Fleet
	filled    time.Time
	rate      float64 // batches per worker and second
	probes    map[int]pacedfleet.Probe
	lastProbe int
}

// Open opens the engines and fills their caches. They publish nothing more until SetRate.
func (g *Generator) Open(c pacedfleet.Config, registrations *[]client.Registration) (err error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.fleet, err = pacedfleet.Open(g.ctx, c); err != nil {
		return err
	}
	for i := range c.Workers {
		for !g.fleet.Full(i) {
			g.fleet.Prefill(i)
		}
		*registrations = append(*registrations, g.fleet.Registration(i))
	}
	g.filled = time.Now()
	go g.play()
	return nil
}

func (g *Generator) play() {
	ticker := time.NewTicker(eventTick)
	defer ticker.Stop()
	due := 0.0
	for last := time.Now(); g.ctx.Err() == nil; {
		now := <-ticker.C
		g.mu.Lock()
		due += g.rate * float64(g.fleet.Workers) * now.Sub(last).Seconds()
		for ; due >= 1; due-- {
			g.fleet.Step()
		}
		g.mu.Unlock()
		last = now
	}
}

// SetRate sets the batches per worker and second, and returns the blocks that all workers hold.
func (g *Generator) SetRate(rate float64, held *int) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.rate = rate
	*held = g.fleet.Held()
	return nil
}

// ProbeRequest has the arguments of pacedfleet.Fleet.Probe.
type ProbeRequest struct{ Worker, Back int }

// Probe is a prompt of one worker. Compare releases it.
type Probe struct {
	ID     int
	Tokens []uint32
}

// Probe returns a prompt that the worker stored at least driver.StaleBound ago, or before its registration.
func (g *Generator) Probe(r ProbeRequest, out *Probe) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	since := time.Now().Add(-driver.StaleBound)
	if since.Before(g.filled) {
		since = g.filled
	}
	p, ok := g.fleet.Probe(r.Worker, since, r.Back)
	if !ok {
		return errors.New("a worker has replaced its whole cache within the staleness bound; lower --event-rate")
	}
	g.lastProbe++
	g.probes[g.lastProbe] = p
	*out = Probe{ID: g.lastProbe, Tokens: p.Tokens}
	return nil
}

// Score is what a response credited to the worker of a probe.
type Score struct{ Probe, Tokens int }

// Compare is pacedfleet.Fleet.Compare.
func (g *Generator) Compare(s Score, order *int) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	*order = g.fleet.Compare(g.probes[s.Probe], s.Tokens)
	delete(g.probes, s.Probe)
	return nil
}
