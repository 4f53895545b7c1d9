package node

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"math"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/cluster/disk"
	"github.com/kvcluster/kvcluster/cluster/member"
	"github.com/kvcluster/kvcluster/cluster/snapshot"
	"github.com/kvcluster/kvcluster/shard/catalog"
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
	worker      string
	rank        uint32
	incarnation uint64
}

// streamProgress has a stream's sequence at the latest snapshot and at the latest poll.
type streamProgress struct{ saved, seen int64 }

// due reports whether, at its present rate, a stream will have used half of its engine's
// replay buffer by the next poll. The other half is for the time that a node is down. elapsed is the time since
// the previous poll.
func (p *snapshotPacer) due(streams []streamPosition, elapsed time.Duration) (due bool) {
	next := make(map[streamIncarnation]streamProgress, len(streams))
	for _, s := range streams {
		key := streamIncarnation{s.Worker, s.Rank, s.Incarnation}
		depth := int64(cmp.Or(s.ReplayDepth, defaultReplayDepth))
		sequence := int64(min(s.Sequence, math.MaxInt64))
		was, known := p.streams[key]
		if !known { // no snapshot has this incarnation, so it needs the engine's whole history
			was.seen = sequence
		}
		// A stream that passes its whole buffer within snapshotPoll does so before any restart is complete.
		step := sequence - was.seen
		usable := step < depth*int64(max(1, elapsed/snapshotPoll)) && sequence > was.saved
		due = due || usable && sequence-was.saved+step >= depth/2
		next[key] = streamProgress{was.saved, sequence}
	}
	p.streams = next
	return due
}

// withoutDynamo removes the streams of Dynamo's workers. Their buffers hold only 1,024 events, and they supply
// their whole cache to a node whose snapshot is older.
func withoutDynamo(v *catalog.View, streams []streamPosition) []streamPosition {
	return slices.DeleteFunc(streams, func(s streamPosition) bool {
		w, _ := v.Worker(s.Worker)
		return len(w.Ranks) > 0 && w.Ranks[0].DynamoPublisher != 0
	})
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
	frames, skipped, polled := uint64(0), maxIdlePolls, time.Now()
	for delay := snapshotPoll; b.cfg.Cluster.SnapshotEvery > 0; {
		select {
		case <-ctx.Done():
			return
		case <-time.After(delay):
		}
		delay = snapshotPoll
		if !slices.ContainsFunc(b.node.View().Catalog.Sources(), func(s catalog.Source) bool { return !s.IsDynamo() }) {
			continue
		}
		applied := b.node.Index().Stats().Frames
		if applied == frames && skipped < maxIdlePolls {
			skipped++
			continue
		}
		elapsed := time.Since(polled)
		frames, skipped, polled = applied, 0, time.Now()
		if !pacer.due(withoutDynamo(b.node.View().Catalog, b.streams.positions(ctx)), elapsed) {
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

// snapshotDir stores index snapshots in the data directory, without using the disk space that Raft needs.
type snapshotDir struct {
	snapshot.OSDir
	data *disk.Dir
}

// Create implements snapshot.Dir.
func (d snapshotDir) Create(name string) (snapshot.File, error) {
	f, err := d.OSDir.Create(name)
	if err != nil {
		return nil, err
	}
	return snapshotFile{f, d.data}, nil
}

type snapshotFile struct {
	snapshot.File
	data *disk.Dir
}

func (f snapshotFile) Write(p []byte) (int, error) {
	if err := f.data.CheckSpace(len(p)); err != nil {
		return 0, err
	}
	return f.File.Write(p)
}
