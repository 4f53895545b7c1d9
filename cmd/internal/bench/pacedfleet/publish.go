package pacedfleet

import (
	"encoding/binary"
	"time"
)

// Totals counts what a fleet has published. Bytes are those of the payloads.
type Totals struct{ Batches, Bytes, Operations int }

// Published returns the totals since Open.
func (f *Fleet) Published() Totals { return f.published }

// SetClock replaces the clock of worker i's timestamps.
func (f *Fleet) SetClock(i int, now func() time.Time) { f.workers[i].clock = now }

func (f *Fleet) publish(w *worker, u update) {
	if w.dynamo != nil {
		f.published.Bytes += f.publishDynamo(w, u)
	} else {
		f.published.Bytes += f.publishBatch(w, u)
	}
	f.published.Batches++
	w.sequence++
}

// publishBatch sends a batch in vLLM's format, and returns its size.
func (f *Fleet) publishBatch(w *worker, u update) int {
	now := time.Now
	if w.clock != nil {
		now = w.clock
	}
	at := now()
	if w.engine != nil {
		f.frames = f.encoder.appendBatch(f.frames[:0], &u, at)
		w.engine.publish(w.sequence, u, at, f.frames)
		return len(f.frames)
	}
	// A ZMTP message has an empty topic, the sequence number and the payload.
	f.frames = append(f.frames[:0], flagMore, 0, flagMore, 8)
	f.frames = binary.BigEndian.AppendUint64(f.frames, w.sequence)
	f.frames = append(f.frames, flagLong, 0, 0, 0, 0, 0, 0, 0, 0)
	head := len(f.frames)
	f.frames = f.encoder.appendBatch(f.frames, &u, at)
	size := len(f.frames) - head
	binary.BigEndian.PutUint64(f.frames[head-8:], uint64(size))
	w.publisher.write(f.frames)
	return size
}
