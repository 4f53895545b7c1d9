package fleetbench

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/rpc"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"sync"
	"syscall"

	"github.com/kvcluster/kvcluster/chaos/rig"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/pacedfleet"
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

func startGenerator(program, log string) (*generator, error) {
	pair, err := syscall.Socketpair(syscall.AF_UNIX, syscall.SOCK_STREAM|syscall.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}
	ours, theirs := os.NewFile(uintptr(pair[0]), "generator"), os.NewFile(uintptr(pair[1]), "benchmark")
	defer ours.Close()
	defer theirs.Close()
	conn, err := net.FileConn(ours)
	if err != nil {
		return nil, err
	}
	cmd := exec.Command(program, "bench", "generator")
	cmd.Stdin = theirs
	cmd.Env = append(os.Environ(), "GOMAXPROCS=1") // idle threads would spin after each wake-up
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	p, err := rig.Start(cmd, log)
	if err != nil {
		return nil, errors.Join(err, conn.Close())
	}
	return &generator{Process: p, rpc: rpc.NewClient(conn)}, nil
}

// call calls a method of Generator.
func call[Reply any](ctx context.Context, g *generator, method string, args any) (none Reply, _ error) {
	ctx, cancel := context.WithTimeout(ctx, fleetTimeout)
	defer cancel()
	reply := new(Reply)
	select {
	case done := <-g.rpc.Go("Generator."+method, args, reply, make(chan *rpc.Call, 1)).Done:
		if done.Error != nil {
			return none, errors.Join(fmt.Errorf("mock engines: %s: %w", method, done.Error), g.Failure())
		}
		return *reply, nil
	case <-ctx.Done():
		return none, fmt.Errorf("mock engines: %s: %w", method, ctx.Err())
	}
}

func (g *generator) close() {
	g.Kill()
	_ = g.rpc.Close() // fails only if it is closed already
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
	program, dir string
	config       pacedfleet.Config // of all generators
	generators   []*generator      // closed ones too; only the current phase uses them

	mu        sync.Mutex // guards the fields below
	all       []engine
	presences []presence // replaced, never modified
}

// open starts n engines with full caches of that many blocks. With 0 blocks, they have published nothing.
func (e *engines) open(ctx context.Context, n, blocks int, rate float64) (group, error) {
	first := len(e.snapshot())
	for left := n; left > 0; left -= generatorWorkers {
		c := e.config
		c.Workers = min(left, generatorWorkers)
		c.Capacity = blocks
		c.PromptBlocks = min(blocks/4, maxPromptBlocks)
		if err := e.addGenerator(ctx, c, rate); err != nil {
			return group{}, err
		}
	}
	return group{first, first + n}, nil
}

func (e *engines) addGenerator(ctx context.Context, c pacedfleet.Config, rate float64) error {
	c.Part, c.Parts = len(e.generators), maxGenerators
	if c.Part == maxGenerators {
		return fmt.Errorf("the run needs more than %d generators; lower --workers or --window", maxGenerators)
	}
	c.Seed = uint64(c.Part)
	c.Host = fmt.Sprint("127.0.1.", c.Part+1) // one address has too few ports
	g, err := startGenerator(e.program, filepath.Join(e.dir, fmt.Sprintf("generator%d.log", c.Part+1)))
	if err != nil {
		return err
	}
	e.generators = append(e.generators, g)
	registrations, err := call[[]client.Registration](ctx, g, "Open", c)
	if err != nil {
		return err
	}
	if _, err := call[int](ctx, g, "SetRate", rate); err != nil {
		return err
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	for i, r := range registrations {
		r.Instance = pacedfleet.ID(len(e.all))
		e.all = append(e.all, engine{generator: g, index: i, registration: r})
	}
	e.presences = slices.Concat(e.presences, make([]presence, len(registrations)))
	return nil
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
func (e *engines) setRate(ctx context.Context, rate float64) (held int, err error) {
	for _, g := range e.generators {
		if !g.Running() {
			continue
		}
		blocks, err := call[int](ctx, g, "SetRate", rate)
		if err != nil {
			return 0, err
		}
		held += blocks
	}
	return held, nil
}

// close ends the engines of a group that open returned.
func (e *engines) close(g group) {
	for worker := g.from; worker < g.to; worker += generatorWorkers {
		e.engine(worker).generator.close()
	}
}

func (e *engines) closeAll() {
	for _, g := range e.generators {
		g.close()
	}
}
