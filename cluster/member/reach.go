package member

import (
	"context"
	"fmt"
	"log/slog"
	"math/rand/v2"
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

// reachIngest is the part of a stream.Manager that a reachMonitor uses.
type reachIngest interface {
	Status() []*stream.SourceStatus
	UnconnectedVersion() uint64
	CanReach(ctx context.Context, endpoint string) bool
}

// reachLog is the replicated log.
type reachLog interface {
	View() *state.View
	Propose(ctx context.Context, cmd state.Command) (state.Result, error)
}

// reachCalls is the RPC interface of a link.Hub.
type reachCalls interface {
	Call(ctx context.Context, peer, method string, req []byte) ([]byte, error)
	Handle(method string, fn link.CallHandler)
}

// reachDeps holds the dependencies of a reachMonitor. All are required.
type reachDeps struct {
	Self   string // this node's name
	Ingest reachIngest
	Log    reachLog
	Calls  reachCalls
	Alive  func(member string) bool
	// Overloaded reports whether this node lacks CPU or bandwidth, which delays its connections.
	Overloaded func() bool
	Logger     *slog.Logger
}

// reachMonitor handles a node that cannot connect to engines which other nodes can connect to.
//
//	a source stays disconnected --> peers reach its engine, and this node does not --> it moves to a peer (reroute)
//	                                                    |
//	      Unreachable lists every source that is not connected here, until a probe reaches its engine
//
// The leader polls Unreachable, and keeps those sources away from this node. Neither the leader nor Raft stores the
// list, so it survives a change of leader and ends with the fault. A reachMonitor is safe for concurrent use.
type reachMonitor struct {
	deps   reachDeps
	listed chan struct{} // signals that unreachable has grown; capacity 1

	mu          sync.Mutex
	unreachable []uint64 // source IDs, in the order of their next probe
}

// newReachMonitor returns a reachMonitor and registers its RPC handler.
func newReachMonitor(deps reachDeps) *reachMonitor {
	m := &reachMonitor{deps: deps, listed: make(chan struct{}, 1)}
	deps.Calls.Handle(methodReach, m.serveReach)
	return m
}

// Run reroutes sources and probes their engines until ctx is done.
func (m *reachMonitor) Run(ctx context.Context) error {
	var wg sync.WaitGroup
	wg.Go(func() { m.recheck(ctx) })
	m.watchConnections(ctx)
	wg.Wait()
	return nil
}

// Unreachable returns the sources that this node should not be given. m is nil until the node ingests.
func (m *reachMonitor) Unreachable() []uint64 {
	if m == nil {
		return nil
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	return slices.Clone(m.unreachable)
}

// noteFailures records sources that only other nodes reach. A network fault seldom concerns one engine, so a new
// failure lists all sources that are not connected. Otherwise the leader would offer them one after another.
func (m *reachMonitor) noteFailures(failed []uint64) {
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
func (m *reachMonitor) recheck(ctx context.Context) {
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
func (m *reachMonitor) recheckNext(ctx context.Context) bool {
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
func (m *reachMonitor) probe(ctx context.Context, ids []uint64) (reached []uint64) {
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

func (m *reachMonitor) serveReach(ctx context.Context, _ string, req []byte) ([]byte, error) {
	var ids []uint64
	if err := state.Unmarshal(req, &ids); err != nil {
		return nil, fmt.Errorf("decode source IDs: %w", err)
	}
	return msgpack.Marshal(m.probe(ctx, ids))
}

const (
	pollInterval = 500 * time.Millisecond
	// Peers try a disconnected source after minRerouteDelay. The delay then doubles up to maxRerouteDelay.
	minRerouteDelay = time.Second
	maxRerouteDelay = 30 * time.Second
	// peersAsked is the number of peers that probe in one attempt.
	peersAsked = 3
	// rpcTimeout bounds a request to the peers, or a proposal.
	rpcTimeout = 5 * time.Second
)

// outage is the time for which one source has been disconnected.
type outage struct {
	began       time.Time
	nextAttempt time.Time
}

// watchConnections hands the sources that this node cannot reach to nodes that can. A source that no node reaches
// stays, because reassigning it would cost its blocks.
func (m *reachMonitor) watchConnections(ctx context.Context) {
	var outages map[uint64]*outage
	var seenVersion uint64
	for transport.Sleep(ctx, transport.UntilNextRound(time.Now(), pollInterval)) == nil {
		version := m.deps.Ingest.UnconnectedVersion()
		if version == seenVersion && len(outages) == 0 {
			continue
		}
		seenVersion = version

		var due []uint64
		outages, due = m.updateOutages(outages)
		if len(due) > 0 {
			m.reroute(ctx, due, outages)
		}
	}
}

// updateOutages returns the current outages by source, and the sources for which an attempt begins now.
func (m *reachMonitor) updateOutages(before map[uint64]*outage) (current map[uint64]*outage, due []uint64) {
	now := time.Now()
	current = map[uint64]*outage{}
	for _, s := range m.deps.Ingest.Status() {
		if s.Connected || s.Binds || s.State == stream.Paused {
			continue
		}
		o := before[s.ID]
		if o == nil {
			o = &outage{began: now, nextAttempt: now.Add(minRerouteDelay)}
		}
		current[s.ID] = o
		if now.Before(o.nextAttempt) || m.overloadExplains(o) || len(due) == maxProbes {
			continue
		}
		o.nextAttempt = now.Add(min(now.Sub(o.began)+minRerouteDelay, maxRerouteDelay))
		due = append(due, s.ID)
	}
	return current, due
}

// overloadExplains reports whether the connection may only be late. A node that lacks CPU or bandwidth also fails
// its own probes, so they prove no network fault.
func (m *reachMonitor) overloadExplains(o *outage) bool {
	return m.deps.Overloaded() && time.Since(o.began) < maxRerouteDelay
}

// reroute moves those of the sources that a peer reaches and this node does not.
func (m *reachMonitor) reroute(ctx context.Context, ids []uint64, outages map[uint64]*outage) {
	view := m.deps.Log.View()
	reachedBy := m.askPeers(ctx, ids)
	ids = slices.DeleteFunc(ids, func(id uint64) bool { return len(reachedBy[id]) == 0 })
	reachedHere := m.probe(ctx, ids) // an engine may have just started
	ids = slices.DeleteFunc(ids, func(id uint64) bool {
		return slices.Contains(reachedHere, id) || m.overloadExplains(outages[id])
	})
	if len(ids) == 0 || ctx.Err() != nil {
		return
	}
	m.noteFailures(ids)

	var batch []state.Command
	for i, id := range ids {
		a := view.Assignment(id)
		if a.Node != m.deps.Self {
			continue // it is only offered to this node, and the leader withdraws the offer
		}
		to := reachedBy[id][i%len(reachedBy[id])]
		batch = append(batch, state.Command{Reroute: &state.Reroute{Source: id, AssignmentEpoch: a.AssignmentEpoch, Node: to}})
	}
	if len(batch) == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, rpcTimeout)
	defer cancel()
	_, err := m.deps.Log.Propose(ctx, state.Command{Batch: batch})
	m.deps.Logger.Warn("reassigning streams whose engines only other nodes can reach", "streams", len(batch), "error", err)
}

// askPeers returns, by source, the peers that reach its engine. A peer that does not respond reaches none.
func (m *reachMonitor) askPeers(ctx context.Context, ids []uint64) map[uint64][]string {
	ctx, cancel := context.WithTimeout(ctx, rpcTimeout)
	defer cancel()
	req, err := msgpack.Marshal(ids)
	if err != nil {
		return nil
	}
	peers := m.choosePeers()
	reached := make([][]uint64, len(peers))
	var wg sync.WaitGroup
	for i, peer := range peers {
		wg.Go(func() {
			body, err := m.deps.Calls.Call(ctx, peer, methodReach, req)
			if err != nil || state.Unmarshal(body, &reached[i]) != nil {
				reached[i] = nil
			}
		})
	}
	wg.Wait()

	reachedBy := map[uint64][]string{}
	for i, peer := range peers {
		for _, id := range reached[i] {
			reachedBy[id] = append(reachedBy[id], peer)
		}
	}
	return reachedBy
}

// choosePeers returns up to peersAsked other members that could take a stream, at random.
func (m *reachMonitor) choosePeers() (names []string) {
	members := m.deps.Log.View().Members
	for _, i := range rand.Perm(len(members)) {
		peer := members[i]
		healthy := peer.Stuck == "" && m.deps.Alive(peer.Name)
		if healthy && peer.TakesStreams() && peer.Name != m.deps.Self {
			names = append(names, peer.Name)
		}
	}
	return names[:min(len(names), peersAsked)]
}
