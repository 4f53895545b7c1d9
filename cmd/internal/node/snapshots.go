package node

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"time"

	"github.com/kvcluster/kvcluster/cluster/member"
	"github.com/kvcluster/kvcluster/router"
)

const (
	// defaultReplayDepth is the replay buffer of vLLM and SGLang, in batches.
	defaultReplayDepth = 10_000
	// snapshotPoll is the shortest interval between paced snapshots. They also take at most
	// one part in snapshotDuty of the time.
	snapshotPoll = 5 * time.Second
	snapshotDuty = 10
	// maxIdlePolls is how many polls in a row are skipped while the index gets no frames. Batches
	// without frames for this node also use up a replay buffer, so polling does not stop.
	maxIdlePolls = 3
)

// snapshotPacer decides when a snapshot is due. A snapshot is only of use while every engine
// can still replay the batch at which it was taken. The paceSnapshots goroutine owns the pacer.
type snapshotPacer struct {
	streams map[streamIncarnation]streamProgress
}

// streamIncarnation identifies one incarnation of a rank.
type streamIncarnation struct {
	instance    string
	rank        uint32
	incarnation uint64
}

// streamProgress has a stream's sequence at the latest snapshot and at the latest poll.
type streamProgress struct{ saved, seen int64 }

// due reports whether, at its present rate, a stream will have used half of its engine's
// replay buffer by the next poll. The other half is for the time that a node is down.
func (p *snapshotPacer) due(streams []router.StreamStatus) (due bool) {
	next := make(map[streamIncarnation]streamProgress, len(streams))
	for _, s := range streams {
		if !s.CanReplay || s.Sequence < 0 {
			continue
		}
		key, depth := streamIncarnation{s.Instance, s.Rank, s.Life}, int64(cmp.Or(s.ReplayDepth, defaultReplayDepth))
		was, known := p.streams[key]
		if !known { // no snapshot has this incarnation, so it needs the engine's whole history
			was.seen = s.Sequence
		}
		due = due || s.Sequence-was.saved+(s.Sequence-was.seen) >= depth/2 && s.Sequence > was.saved
		next[key] = streamProgress{was.saved, s.Sequence}
	}
	p.streams = next
	return due
}

// saved records a snapshot taken after the latest call of due.
func (p *snapshotPacer) saved() {
	for key, s := range p.streams {
		p.streams[key] = streamProgress{s.seen, s.seen}
	}
}

// paceSnapshots writes snapshots between the periodic ones when streams are too fast for those.
func (b *clusterBackend) paceSnapshots(ctx context.Context, logger *slog.Logger) {
	var pacer snapshotPacer
	frames, skipped := uint64(0), maxIdlePolls
	for delay := snapshotPoll; b.cfg.Cluster.SnapshotEvery > 0; {
		select {
		case <-ctx.Done():
			return
		case <-time.After(delay):
		}
		delay = snapshotPoll
		applied := b.node.Index().Stats().Frames
		if applied == frames && skipped < maxIdlePolls {
			skipped++
			continue
		}
		if frames, skipped = applied, 0; !pacer.due(b.streams.positions(ctx)) {
			continue
		}
		began := time.Now()
		_, err := b.m.Snapshot(ctx)
		switch {
		case err == nil:
			pacer.saved()
		case !errors.Is(err, member.ErrSaving) && ctx.Err() == nil:
			logger.Warn("snapshot failed; the previous one may soon be older than an engine's replay buffer", "error", err)
			delay = time.Minute
		}
		delay = max(delay, (snapshotDuty-1)*time.Since(began))
	}
}
