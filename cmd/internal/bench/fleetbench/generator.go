package fleetbench

import (
	"context"
	"errors"
	"io"
	"net/rpc"
	"sync"
	"time"

	"github.com/kvcluster/kvcluster/cmd/internal/bench/pacedfleet"
	"github.com/kvcluster/kvcluster/router/client"
)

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

// Probe returns a prompt that the worker stored at least stalenessBound ago, or before its registration.
func (g *Generator) Probe(r ProbeRequest, out *Probe) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	since := time.Now().Add(-stalenessBound)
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
