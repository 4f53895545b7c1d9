package node

import (
	"context"
	"fmt"
	"log/slog"
	"time"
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
}

func (b *clusterBackend) joinProgress() joinProgress {
	v := b.node.View()
	p := joinProgress{allStreams: len(v.Assignments)}
	for _, m := range b.m.Control().Members() {
		if m.Self {
			p.streams, p.partitions = m.Sources, m.Ready
		}
	}
	for _, a := range v.Assignments {
		if a.Handover.Offered() || a.Handover.Released() {
			p.movingStreams++
		}
	}
	for _, j := range v.Jobs {
		p.movingReplicas += len(j.Moves)
	}
	return p
}

// movedSince ignores a change of the streams that comes with a registration, because those never end.
func (p joinProgress) movedSince(last joinProgress) bool {
	if p.allStreams != last.allStreams {
		last.streams, last.allStreams = p.streams, p.allStreams
	}
	return p != last
}

// reportJoin logs a new member's progress until it has received something and nothing moves.
func reportJoin(ctx context.Context, read func() joinProgress, logger *slog.Logger) {
	var last joinProgress
	began := time.Now()
	for reported, tick := began, time.Tick(joinPoll); ; {
		select {
		case <-ctx.Done():
			return
		case <-tick:
		}
		p := read()
		quiet, moving := time.Since(reported) >= joinQuiet, p.movingStreams+p.movingReplicas > 0
		log := logger.With("streams", fmt.Sprint(p.streams, "/", p.allStreams), "partitions", p.partitions)
		switch {
		case p.movedSince(last) || quiet && moving:
			log.Info("join in progress", "moving_streams", p.movingStreams, "moving_replicas", p.movingReplicas)
			reported = time.Now()
		case quiet && p.streams+p.partitions > 0:
			log.Info("join complete", "took", reported.Sub(began).Round(time.Second), "then_quiet_for", joinQuiet)
			return
		}
		last = p
	}
}
