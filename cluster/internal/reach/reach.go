// Package reach handles a node that cannot connect to engines which other nodes can connect to.
//
//	a source stays disconnected --> peers reach its engine, and this node does not --> it moves to a peer (reroute.go)
//	                                                    |
//	      Unreachable lists every source that is not connected here, until a probe reaches its engine
//
// The leader polls Unreachable, and keeps those sources away from this node. Neither the leader nor Raft stores the
// list, so it survives a change of leader and ends with the fault.
package reach

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/vmihailenco/msgpack/v5"

	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/cluster/stream"
	"github.com/kvcluster/kvcluster/shard/catalog"
	"github.com/kvcluster/kvcluster/transport"
	"github.com/kvcluster/kvcluster/transport/link"
)

// methodReach takes source IDs and returns those whose engines the node reaches, in msgpack.
const methodReach = "node.reach"

const (
	probeTimeout = time.Second
	// maxProbes bounds the connections that one round of probes opens.
	maxProbes = 64
	// recheckDelay separates two rounds of probes that reach nothing.
	recheckDelay = 2 * time.Second
)

// Ingest is the part of an stream.Manager that a Monitor uses.
type Ingest interface {
	Status() []*stream.SourceStatus
	UnconnectedVersion() uint64
	CanReach(ctx context.Context, endpoint string) bool
}

// Log is the replicated log.
type Log interface {
	View() *state.View
	Propose(ctx context.Context, cmd state.Command) (state.Result, error)
}

// Calls is the RPC interface of a link.Hub.
type Calls interface {
	Call(ctx context.Context, peer, method string, req []byte) ([]byte, error)
	Handle(method string, fn link.CallHandler)
}

// Deps holds the dependencies of a Monitor. All are required.
type Deps struct {
	Self   string // this node's name
	Ingest Ingest
	Log    Log
	Calls  Calls
	Alive  func(member string) bool
	// Overloaded reports whether this node lacks CPU or bandwidth, which delays its connections.
	Overloaded func() bool
	Logger     *slog.Logger
}

// Monitor tracks which engines this node cannot reach. It is safe for concurrent use.
type Monitor struct {
	deps   Deps
	listed chan struct{} // signals that unreachable has grown; capacity 1

	mu          sync.Mutex
	unreachable []uint64 // source IDs, in the order of their next probe
}

// New returns a Monitor and registers its RPC handler.
func New(deps Deps) *Monitor {
	m := &Monitor{deps: deps, listed: make(chan struct{}, 1)}
	deps.Calls.Handle(methodReach, m.serveReach)
	return m
}

// Run reroutes sources and probes their engines until ctx is done.
func (m *Monitor) Run(ctx context.Context) error {
	var wg sync.WaitGroup
	wg.Go(func() { m.recheck(ctx) })
	m.watchConnections(ctx)
	wg.Wait()
	return nil
}

// Unreachable returns the sources that this node should not be given. m is nil until the node ingests.
func (m *Monitor) Unreachable() []uint64 {
	if m == nil {
		return nil
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	return slices.Clone(m.unreachable)
}

// noteFailures records sources that only other nodes reach. A network fault seldom concerns one engine, so a new
// failure lists all sources that are not connected. Otherwise the leader would offer them one after another.
func (m *Monitor) noteFailures(failed []uint64) {
	connected := map[uint64]bool{}
	for _, s := range m.deps.Ingest.Status() {
		connected[s.ID] = s.Connected
	}

	m.mu.Lock()
	defer m.mu.Unlock()
	isNew := func(id uint64) bool { return !slices.Contains(m.unreachable, id) }
	if !slices.ContainsFunc(failed, isNew) {
		return
	}
	m.unreachable = nil
	for _, s := range m.deps.Log.View().Catalog.Sources() {
		if !connected[s.ID] && !catalog.Binds(s.Endpoint) {
			m.unreachable = append(m.unreachable, s.ID)
		}
	}
	select {
	case m.listed <- struct{}{}:
	default:
	}
}

// recheck probes the listed sources until none is left, and then sleeps.
func (m *Monitor) recheck(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-m.listed:
		}
		for len(m.Unreachable()) > 0 && transport.Sleep(ctx, recheckDelay) == nil {
			for progress := true; progress; {
				progress = m.recheckNext(ctx)
			}
		}
	}
}

// recheckNext probes the first listed sources, and reports whether it reached any. The others go to the end of the list.
func (m *Monitor) recheckNext(ctx context.Context) bool {
	reached := m.probe(ctx, m.Unreachable())
	sources := m.deps.Log.View().Catalog

	m.mu.Lock()
	defer m.mu.Unlock()
	probed := min(len(m.unreachable), maxProbes)
	rotated := slices.Concat(m.unreachable[probed:], m.unreachable[:probed])
	m.unreachable = slices.DeleteFunc(rotated, func(id uint64) bool {
		_, registered := sources.Source(id)
		return !registered || slices.Contains(reached, id)
	})
	return len(reached) > 0
}

// probe returns those of the first maxProbes sources whose engines this node can connect to.
func (m *Monitor) probe(ctx context.Context, ids []uint64) (reached []uint64) {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	sources := m.deps.Log.View().Catalog
	succeeded := make([]bool, min(len(ids), maxProbes))
	var wg sync.WaitGroup
	for i := range succeeded {
		if s, ok := sources.Source(ids[i]); ok && !catalog.Binds(s.Endpoint) {
			wg.Go(func() { succeeded[i] = m.deps.Ingest.CanReach(ctx, s.Endpoint) })
		}
	}
	wg.Wait()
	for i, ok := range succeeded {
		if ok {
			reached = append(reached, ids[i])
		}
	}
	return reached
}

func (m *Monitor) serveReach(ctx context.Context, _ string, req []byte) ([]byte, error) {
	var ids []uint64
	if err := state.Unmarshal(req, &ids); err != nil {
		return nil, fmt.Errorf("decode source IDs: %w", err)
	}
	return msgpack.Marshal(m.probe(ctx, ids))
}
