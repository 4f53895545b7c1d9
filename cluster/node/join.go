package node

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/cluster/disk"
	"github.com/kvcluster/kvcluster/cluster/gossip"
	"github.com/kvcluster/kvcluster/cluster/plan"
	"github.com/kvcluster/kvcluster/cluster/state"
)

// findCluster returns the ID of this node's cluster, and whether the node should bootstrap that cluster
// unless this has already happened. A node with data stays in its cluster regardless of which seeds respond.
// A node without data waits for its seeds, and bootstraps only if that cannot create a second cluster.
// reportWait receives a description of what the call is waiting for.
func findCluster(ctx context.Context, c *ClusterConfig, dataDir *disk.Dir, g *gossip.Gossip, reportWait func(string), logger *slog.Logger) (id string, bootstrap bool, err error) {
	mayBootstrap := c.InitialMembers || len(c.Seeds) == 0
	switch id = dataDir.Identity().ClusterID; {
	case id != "" && dataDir.HasData():
		return id, mayBootstrap, rejoin(ctx, c.Seeds, dataDir, g, logger) // completes an interrupted bootstrap
	case len(c.Seeds) == 0:
		id, bootstrap = rand.Text(), true
	case c.InitialMembers:
		id, bootstrap, err = joinOrBootstrap(ctx, c.Seeds, g, reportWait, logger)
	default:
		id, err = join(ctx, c.Seeds, g, logger)
	}
	if err != nil {
		return "", false, err
	}
	return id, bootstrap, dataDir.SetClusterID(id)
}

// rejoin contacts the seeds of a node that already belongs to a cluster. The cluster may need this node, so
// it starts even if a seed is unreachable, or another service or cluster has its address. Gossip also tries
// the peers that are saved in the data directory.
func rejoin(ctx context.Context, seeds []string, dataDir *disk.Dir, g *gossip.Gossip, logger *slog.Logger) error {
	if len(seeds) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, joinTimeout)
	defer cancel()
	err := g.Join(ctx, seeds)
	switch {
	case errors.Is(err, gossip.ErrOtherCluster):
		if len(dataDir.Peers()) == 0 {
			return err // the node is a one-node cluster, and its seeds belong to a different one
		}
		logger.Warn("a seed belongs to another cluster and is ignored; check whether it bootstrapped again after losing its data directory", "error", err)
	case errors.Is(err, gossip.ErrNoResponse), errors.Is(err, gossip.ErrUnresolved), errors.Is(err, gossip.ErrNotGossip):
		logger.Warn("the seed does not answer; using known peers and retrying", "error", err)
	default:
		return err
	}
	return nil
}

// join returns the ID of the seeds' cluster. It never bootstraps.
func join(ctx context.Context, seeds []string, g *gossip.Gossip, logger *slog.Logger) (id string, err error) {
	logger.Info("joining", "seeds", seeds)
	ctx, cancel := context.WithTimeout(ctx, joinTimeout)
	defer cancel()
	if err := joinStarting(ctx, seeds, g); err != nil {
		if errors.Is(err, gossip.ErrNoResponse) { // a misconfigured seed shows no error, so give the hint here
			err = fmt.Errorf("%w A node needs --data to accept members, and --host to accept them from other machines", err)
		}
		return "", err
	}
	if id, err = awaitClusterID(ctx, seeds, g); err != nil {
		return "", fmt.Errorf("no node at %v belongs to a cluster: start one node with `kvcluster serve --data DIR`, then join it", seeds)
	}
	return id, nil
}

// joinStarting retries for seedStartupWait while no seed listens: a script may start the seed
// and this node at the same moment.
func joinStarting(ctx context.Context, seeds []string, g *gossip.Gossip) error {
	deadline := time.Now().Add(seedStartupWait)
	for {
		err := g.Join(ctx, seeds)
		if !errors.Is(err, gossip.ErrNoResponse) || time.Now().After(deadline) {
			return err
		}
		select {
		case <-ctx.Done():
			return err
		case <-time.After(seedRetry):
		}
	}
}

// seedRetry is the delay between attempts to join a seed that has just started.
const seedRetry = 200 * time.Millisecond

// seedStartupWait is how long a joining node waits for a seed that has just started: once for it to listen,
// and once more for it to bootstrap.
const seedStartupWait = 5 * time.Second

// awaitClusterID returns the ID of the seeds' cluster. It greets them again while they have none.
func awaitClusterID(ctx context.Context, seeds []string, g *gossip.Gossip) (string, error) {
	self := g.Meta().ServerID
	ctx, cancel := context.WithTimeout(ctx, seedStartupWait)
	defer cancel()
	for {
		id := g.Cluster()
		if id != "" && slices.ContainsFunc(g.Peers(), func(p gossip.Peer) bool { return p.Alive && p.ClusterID == id && p.ServerID != self }) {
			return id, nil
		}
		select {
		case <-time.After(seedRetry):
			_ = g.Join(ctx, seeds) // the next round shows the outcome
		case <-ctx.Done():
			return "", ctx.Err()
		}
	}
}

// peerWatcher is the part of gossip that rememberPeers uses.
type peerWatcher interface {
	Watch() <-chan struct{}
	Peers() []gossip.Peer
}

// forgetPeersAfter outlasts the shutdown of a cluster.
const forgetPeersAfter = time.Minute

// rememberPeers saves the gossip addresses of live peers, so that this node finds them after a restart without a seed.
// It saves a new one at once, and a death after forgetPeersAfter. Without that delay, the nodes of a cluster that stops
// would keep only those that outlast them. A peer that is gone must not stay, because each start waits for its response.
func rememberPeers(ctx context.Context, dataDir *disk.Dir, g peerWatcher) {
	saved := dataDir.Peers()
	changed := g.Watch()
	var forget <-chan time.Time // nil while all saved peers are alive
	for overdue := false; ; {
		var addrs []string
		for _, p := range g.Peers() {
			if p.Alive && p.ServerID != dataDir.Identity().ServerID {
				addrs = append(addrs, p.Address)
			}
		}
		due := overdue && len(addrs) > 0 || !containsAll(saved, addrs)
		if due && dataDir.SavePeers(addrs) == nil { // only a hint; the disk monitor reports a full disk
			saved = addrs
		}
		if containsAll(addrs, saved) {
			forget = nil
		} else if forget == nil || overdue {
			forget = time.After(forgetPeersAfter)
		}
		select {
		case <-ctx.Done():
			return
		case <-changed:
			overdue = false
		case <-forget:
			overdue = true
		}
	}
}

func containsAll(set, addresses []string) bool {
	return !slices.ContainsFunc(addresses, func(address string) bool { return !slices.Contains(set, address) })
}

// ErrOnlySelf is a configuration error: every seed turned out to be this node itself.
var ErrOnlySelf = errors.New("--seeds lists only this node")

// surveyInterval is how often a node that waits for bootstrap polls the seeds if gossip reports no change.
const surveyInterval = time.Second

// joinOrBootstrap chooses the cluster of a node without data whose seeds are the cluster's initial members.
// It returns the cluster ID, and whether this node must bootstrap the cluster.
//
// If any seed belongs to a cluster, the node joins it. A cluster is bootstrapped only after all seeds have
// responded and none has one, and only by the node with the lowest name. All nodes see the same names, and a
// node keeps its name when it loses its disk. The bootstrap node therefore cannot create a second cluster
// after returning with an empty disk: it joins the first one, or waits for the seeds that know it.
func joinOrBootstrap(ctx context.Context, seeds []string, g *gossip.Gossip, reportWait func(string), logger *slog.Logger) (id string, bootstrap bool, err error) {
	changed, t := g.Watch(), time.NewTicker(surveyInterval)
	defer t.Stop()
	for {
		others, err := g.Survey(ctx, seeds)
		if ctx.Err() != nil {
			return "", false, ctx.Err()
		}
		clustered := slices.ContainsFunc(others, func(m gossip.Meta) bool { return m.ClusterID != "" })
		if clustered {
			if id, err = join(ctx, seeds, g, logger); err == nil {
				return id, false, nil
			}
		}
		switch {
		case errors.Is(err, gossip.ErrNameInUse), errors.Is(err, gossip.ErrIdentityInUse):
			return "", false, err
		case clustered:
			reportWait(fmt.Sprintf("admission to the existing cluster: %v", err))
		case err != nil:
			reportWait(fmt.Sprintf("all of --seeds to respond before bootstrap, because an unreachable seed may already have a cluster: %v", err))
		case len(others) == 0:
			return "", false, fmt.Errorf("%w: add the other nodes, or omit --seeds to bootstrap a one-node cluster", ErrOnlySelf)
		default:
			first := slices.MinFunc(others, func(a, b gossip.Meta) int { return cmp.Compare(a.Name, b.Name) })
			if g.Meta().Name < first.Name {
				logger.Info("bootstrapping a cluster: all seeds responded, and none belongs to one", "others", len(others))
				return rand.Text(), true, nil
			}
			reportWait(first.Name + " to bootstrap the cluster")
		}
		select {
		case <-ctx.Done():
			return "", false, ctx.Err()
		case <-changed:
		case <-t.C:
		}
	}
}

const (
	joinPoll = 2 * time.Second
	// joinQuiet without a move ends the reports. A move that takes as long is reported again.
	joinQuiet = 10 * time.Second
)

// joinProgress is what a new member has received so far.
type joinProgress struct {
	streams, allStreams           int
	partitions                    int // with an in-sync replica on this node
	movingStreams, movingReplicas int // in the whole cluster
	deficit                       plan.Deficit
	departing                     bool // it leaves or shuts down, so it has no share
}

func (b *clusterBackend) joinProgress(ctx context.Context) joinProgress {
	v := b.node.View()
	p := joinProgress{allStreams: v.NumAssignments(), deficit: b.ownDeficit(ctx)}
	for _, m := range b.m.Control().Members() {
		if m.Self {
			p.streams, p.partitions = m.Sources, m.Ready
			p.departing = m.Draining || m.Phase == state.Leaving
		}
	}
	p.movingStreams = len(v.Handovers())
	for _, j := range v.Jobs {
		p.movingReplicas += len(j.Moves)
	}
	return p
}

// ownDeficit asks the leader whether this node has its share.
func (b *clusterBackend) ownDeficit(ctx context.Context) plan.Deficit {
	ctx, cancel := context.WithTimeout(ctx, joinPoll)
	defer cancel()
	deficits, err := b.m.Control().Deficits(ctx)
	if err != nil {
		return plan.Deficit{Cause: "unknown", Reason: "the leader does not respond: " + err.Error(), Passing: true}
	}
	if d, listed := deficits[b.cfg.Name]; listed {
		return d
	}
	return plan.Deficit{Cause: "unknown", Reason: "the leader does not count it as a working member: see kvcluster members", Passing: true}
}

// movedSince ignores a change of the streams that comes with a registration, because those never end.
func (p joinProgress) movedSince(last joinProgress) bool {
	if p.allStreams != last.allStreams {
		last.streams, last.allStreams = p.streams, p.allStreams
	}
	last.deficit = p.deficit
	return p != last
}

// reportJoin logs a new member's progress until nothing moves, and it has its share or something lasting prevents that.
func reportJoin(ctx context.Context, read func(context.Context) joinProgress, logger *slog.Logger) {
	var last joinProgress
	began := time.Now()
	for reported, tick := began, time.Tick(joinPoll); ; {
		select {
		case <-ctx.Done():
			return
		case <-tick:
		}
		p := read(ctx)
		if p.departing {
			return
		}
		quiet := time.Since(reported) >= joinQuiet
		expectsMore := p.movingStreams+p.movingReplicas > 0 || p.deficit.Passing
		log := logger.With("streams", fmt.Sprint(p.streams, "/", p.allStreams), "partitions", p.partitions)
		if p.deficit.Cause != "" {
			log = log.With("reason", p.deficit.Reason)
		}
		switch {
		case p.movedSince(last) || quiet && expectsMore:
			log.Info("join in progress", "moving_streams", p.movingStreams, "moving_replicas", p.movingReplicas)
			reported = time.Now()
		case quiet && p.deficit.Cause != "":
			log.Warn("join complete, but this node has less than its share", "share", p.deficit.Streams)
			return
		case quiet:
			log.Info("join complete", "took", reported.Sub(began).Round(time.Second), "then_quiet_for", joinQuiet)
			return
		}
		last = p
	}
}
