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
		w.history.keep(w.sequence, &u, at, len(f.frames))
		send(w.engine.events, w.sequence, f.frames)
		return len(f.frames)
	}
	var size int
	f.frames, size = f.encoder.appendMessage(f.frames[:0], w.sequence, &u, at)
	w.history.keep(w.sequence, &u, at, size)
	w.publisher.write(f.frames)
	return size
}

// appendMessage appends a batch as a ZMTP message. size is that of the payload.
func (e *encoder) appendMessage(b []byte, sequence uint64, u *update, at time.Time) (_ []byte, size int) {
	b = appendMessageHead(b, sequence)
	head := len(b)
	b = e.appendBatch(b, u, at)
	size = len(b) - head
	binary.BigEndian.PutUint64(b[head-8:], uint64(size))
	return b, size
}

// appendMessageHead appends an empty topic, the sequence number, and the header of an empty payload.
func appendMessageHead(b []byte, sequence uint64) []byte {
	b = append(b, flagMore, 0, flagMore, 8)
	b = binary.BigEndian.AppendUint64(b, sequence)
	return append(b, flagLong, 0, 0, 0, 0, 0, 0, 0, 0)
}
