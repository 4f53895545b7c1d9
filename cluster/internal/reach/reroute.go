package reach

import (
	"context"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/vmihailenco/msgpack/v5"

	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/cluster/stream"
	"github.com/kvcluster/kvcluster/transport"
)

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
func (m *Monitor) watchConnections(ctx context.Context) {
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
func (m *Monitor) updateOutages(before map[uint64]*outage) (current map[uint64]*outage, due []uint64) {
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
func (m *Monitor) overloadExplains(o *outage) bool {
	return m.deps.Overloaded() && time.Since(o.began) < maxRerouteDelay
}

// reroute moves those of the sources that a peer reaches and this node does not.
func (m *Monitor) reroute(ctx context.Context, ids []uint64, outages map[uint64]*outage) {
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
func (m *Monitor) askPeers(ctx context.Context, ids []uint64) map[uint64][]string {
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
func (m *Monitor) choosePeers() (names []string) {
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
