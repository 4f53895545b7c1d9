package node

import (
	"context"
	"fmt"
	"log/slog"
	"time"

	"github.com/kvcluster/kvcluster/cluster/plan"
	"github.com/kvcluster/kvcluster/cluster/state"
)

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
