package pacedfleet

import (
	"sync"
	"time"
)

// Replays counts what the replay endpoints have served. The bytes omit the first batch of each
// replay, which a node requests only to recognize the engine.
type Replays struct {
	Requests, Bytes int
	// MissedBytes counts each replayed batch once, and not at all if a probe had shown it applied.
	MissedBytes int
}

// Replays returns the totals since Open.
func (f *Fleet) Replays() (sum Replays) {
	for _, w := range f.workers {
		if h := w.history; h != nil {
			h.mu.Lock()
			sum.Requests += h.served.Requests
			sum.Bytes += h.served.Bytes
			sum.MissedBytes += h.served.MissedBytes
			h.mu.Unlock()
		}
	}
	return sum
}

// history is the replay buffer of one worker.
type history struct {
	endpoint string // "" = the worker has no replay, and keeps nothing

	mu      sync.Mutex
	kept    replayLog
	applied uint64 // a probe has shown the batches below this sequence number
	served  Replays
}

// replayedBatch is what a replay needs to encode a batch again.
type replayedBatch struct {
	update
	time     time.Time
	sequence uint64
}

func (h *history) keep(sequence uint64, u *update, at time.Time, size int) {
	if h == nil || h.endpoint == "" {
		return
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.kept.add(sequence, u, at, size)
	h.kept.trim(replayBuffer)
}

// replay counts a request and returns its batches.
func (h *history) replay(from uint64) (out []replayedBatch) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.served.Requests++
	h.kept.from(from, func(b *keptBatch, u update) {
		if len(out) > 0 {
			h.served.Bytes += b.size
			if !b.replayed && b.sequence >= h.applied {
				h.served.MissedBytes += b.size
			}
			b.replayed = true
		}
		out = append(out, replayedBatch{u, time.UnixMicro(b.micros), b.sequence})
	})
	return out
}
