package gossip

import (
	"context"
	"errors"
	"log/slog"
	"math/rand/v2"
	"slices"
	"time"
)

// maxRetries bounds the dead nodes that one round retries, in addition to the seeds.
const maxRetries = 4

// rejoin periodically retries seeds and dead nodes and checks for conflicts, until ctx ends.
func (g *Gossip) rejoin(ctx context.Context) {
	next := time.Duration(0) // the first round runs immediately
	for {
		t := time.NewTimer(next)
		select {
		case <-ctx.Done():
			t.Stop()
			return
		case <-t.C:
		}
		// A jitter of 25% keeps the two sides of a network partition from retrying in lockstep.
		next = g.cfg.Rejoin*3/4 + rand.N(g.cfg.Rejoin/2+1)
		g.mu.Lock()
		left := g.mu.left
		g.mu.Unlock()
		if left {
			continue
		}
		g.revive()
		g.tryLost(ctx)
		g.checkRivals()
	}
}

// tryLost tries to join the seeds and a random sample of dead nodes. It skips the addresses of live peers, unless
// they have yet to choose a cluster: gossip may never report that they chose another one.
func (g *Gossip) tryLost(ctx context.Context) {
	hasCluster := g.Cluster() != ""
	alive := map[string]bool{}
	var lost []string
	for _, p := range g.table.peers() {
		switch {
		case p.Alive && (p.ClusterID != "" || !hasCluster):
			alive[p.Address] = true
		case !p.Alive && hasCluster: // only a seed may decide this node's cluster
			lost = append(lost, p.Address)
		}
	}
	rand.Shuffle(len(lost), func(i, j int) { lost[i], lost[j] = lost[j], lost[i] })
	lost = lost[:min(len(lost), maxRetries)]
	targets, errs := g.targets(ctx, slices.Concat(g.cfg.Seeds, lost))
	for _, err := range errs {
		g.log.emit(slog.LevelWarn, "seed "+err.Error(), "a seed cannot be used", "err", err)
	}
	var addrs []string
	for _, t := range targets {
		if !alive[t.address] {
			addrs = append(addrs, t.address)
		}
	}
	if len(addrs) == 0 {
		return
	}
	n, err := g.join(ctx, addrs, false)
	g.stats.rejoins.Add(uint64(n))
	if err == nil || ctx.Err() != nil {
		return
	}
	g.stats.rejoinFailed.Add(1)
	level := slog.LevelDebug // unreachable nodes are expected, and noteForeignNode logs foreign ones
	if !errors.Is(err, ErrNoResponse) && !errors.Is(err, ErrOtherCluster) {
		level = slog.LevelWarn
	}
	g.log.emit(level, "rejoin "+err.Error(), "seeds or lost nodes were not joined", "err", singleLine(err))
}

// checkRivals greets the live processes that have this node's name or server ID. It detects duplicates that
// joined through different seeds at the same time, which Join cannot.
func (g *Gossip) checkRivals() {
	own, _ := g.table.own()
	var found []Peer
	for _, p := range g.table.rivals(own) {
		if err := g.confirmRival(own, rival{p.Address, p.Meta}); err != nil {
			found = append(found, p)
			g.log.emit(slog.LevelError, "rival "+p.Address, err.Error())
		}
	}
	g.mu.Lock()
	changed := len(found) != len(g.mu.rivals)
	g.mu.rivals = found
	g.mu.Unlock()
	if changed {
		g.table.markDirty()
	}
}

// Conflicts returns the other running nodes that have this node's name or server ID. Each of them responded in
// the latest round of Run (every Config.Rejoin). Join detects most conflicts earlier.
func (g *Gossip) Conflicts() []Peer {
	g.mu.Lock()
	defer g.mu.Unlock()
	return slices.Clone(g.mu.rivals)
}
