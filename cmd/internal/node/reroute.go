package node

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/vmihailenco/msgpack/v5"

	"github.com/kvcluster/kvcluster/cluster/ingest"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// methodReach takes source IDs and returns those whose engines the node reaches, in msgpack.
const methodReach = "node.reach"

const (
	reroutePoll = 500 * time.Millisecond
	// Other nodes try a disconnected source after minRerouteDelay, doubling to maxRerouteDelay.
	minRerouteDelay, maxRerouteDelay = time.Second, 30 * time.Second
	reachTimeout                     = time.Second
	reachPeers                       = 3  // nodes asked per attempt
	maxReachSources                  = 64 // per attempt
)

// reachable returns those of the sources whose engines this node can connect to.
func (b *clusterBackend) reachable(ctx context.Context, ids []uint64) (out []uint64) {
	ctx, cancel := context.WithTimeout(ctx, reachTimeout)
	defer cancel()
	ids = ids[:min(len(ids), maxReachSources)]
	var mu sync.Mutex
	var wg sync.WaitGroup
	for _, s := range b.View().Sources() {
		if !slices.Contains(ids, s.ID) || catalog.Binds(s.Endpoint) {
			continue
		}
		wg.Go(func() {
			if b.node.Ingest().CanReach(ctx, s.Endpoint) {
				mu.Lock()
				defer mu.Unlock()
				out = append(out, s.ID)
			}
		})
	}
	wg.Wait()
	return out
}

func (b *clusterBackend) serveReach(ctx context.Context, _ string, req []byte) ([]byte, error) {
	var ids []uint64
	if err := msgpack.Unmarshal(req, &ids); err != nil {
		return nil, fmt.Errorf("decode source IDs: %w", err)
	}
	return msgpack.Marshal(b.reachable(ctx, ids))
}

// rerouteAttempt paces the attempts for one disconnected source.
type rerouteAttempt struct {
	at    time.Time // time of the next attempt
	delay time.Duration
}

// rerouteStreams hands the sources that this node cannot reach to nodes that can. A source
// that no node reaches stays, because reassigning it would cost its blocks.
func (b *clusterBackend) rerouteStreams(ctx context.Context, logger *slog.Logger) {
	b.m.Handle(methodReach, b.serveReach)
	attempts, seen := map[uint64]rerouteAttempt{}, uint64(0)
	for {
		select {
		case <-ctx.Done():
			return
		case <-time.After(reroutePoll):
		}
		version := b.node.Ingest().UnconnectedVersion()
		if version == seen && len(attempts) == 0 {
			continue
		}
		seen = version
		shortest := minRerouteDelay
		if b.m.Congested() { // lost packets delay a connection, and are no firewall
			shortest = maxRerouteDelay
		}
		var due []uint64
		now, next := time.Now(), map[uint64]rerouteAttempt{}
		for _, s := range b.node.Ingest().Status() {
			if s.Connected || s.Binds || s.State == ingest.Paused {
				continue
			}
			a, known := attempts[s.ID]
			if !known || !now.Before(a.at) && len(due) < maxReachSources {
				a.delay = min(max(2*a.delay, shortest), maxRerouteDelay)
				if a.at = now.Add(a.delay); known {
					due = append(due, s.ID)
				}
			}
			next[s.ID] = a
		}
		if attempts = next; len(due) > 0 {
			b.reroute(ctx, due, logger)
		}
	}
}

func (b *clusterBackend) reroute(ctx context.Context, ids []uint64, logger *slog.Logger) {
	ctx, cancel := context.WithTimeout(ctx, 10*reachTimeout)
	defer cancel()
	assignments := b.node.View().Assignments
	candidates := map[uint64][]string{}
	for peer, reached := range callAll[[]uint64](ctx, b.m, somePeers(b.m, b.cfg.Name, reachPeers), methodReach, ids) {
		for _, id := range reached {
			candidates[id] = append(candidates[id], peer)
		}
	}
	ids = slices.DeleteFunc(ids, func(id uint64) bool { return len(candidates[id]) == 0 })
	back := b.reachable(ctx, ids) // this node, too, reaches an engine that has just started
	var batch []state.Command
	for i, id := range ids {
		if a := assignments[id]; a.Node == b.cfg.Name && !slices.Contains(back, id) {
			to := candidates[id][i%len(candidates[id])]
			batch = append(batch, state.Command{Reroute: &state.Reroute{Source: id, Tenure: a.Tenure, Node: to}})
		}
	}
	if len(batch) > 0 {
		_, err := b.m.Control().Propose(ctx, state.Command{Batch: batch})
		logger.Warn("reassigning streams whose engines only other nodes can reach", "streams", len(batch), "error", err)
	}
}
