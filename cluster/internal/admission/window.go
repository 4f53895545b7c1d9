package admission

import (
	"cmp"
	"time"
)

const (
	// Bulk data is acknowledged promptly within promptAck, of which the receiver waits ackDelay, and late after lateAck.
	// Queries queue behind it, and their default deadline is 100 ms.
	promptAck = 36 * time.Millisecond
	lateAck   = 48 * time.Millisecond
	ackDelay  = 25 * time.Millisecond
)

// MinWindow is the bytes that may always be in flight.
const MinWindow = 24 << 10

// Window limits the unacknowledged bulk data of one link session, so that it adds little delay on a path of any
// speed. The limit grows with each prompt acknowledgement and shrinks with each late one.
type Window struct {
	flight  []message     // oldest first
	bytes   int64         // their total size
	extra   int64         // the limit, less MinWindow
	fastest time.Duration // of all acknowledgements; what exceeds ackDelay is distance, and no queue
}

type message struct {
	number uint64
	bytes  int64
	sent   time.Duration
}

// OnSend records a message.
func (w *Window) OnSend(now time.Duration, number uint64, bytes int) {
	w.flight = append(w.flight, message{number, int64(bytes), now})
	w.bytes += int64(bytes)
}

// OnAck records that all messages up to number are acknowledged.
func (w *Window) OnAck(now time.Duration, number uint64) {
	ceiling := max(w.extra, 3*w.bytes) // a limit that was not used is not known to be safe
	for ; len(w.flight) > 0 && w.flight[0].number <= number; w.flight = w.flight[1:] {
		m := w.flight[0]
		w.bytes -= m.bytes
		w.fastest = min(cmp.Or(w.fastest, now-m.sent), now-m.sent)
		switch took := now - m.sent - max(0, w.fastest-ackDelay); {
		case took > lateAck:
			w.extra = max(0, w.extra-m.bytes/2)
		case took <= promptAck:
			w.extra = min(w.extra+m.bytes/2, ceiling)
		}
	}
}

// Open reports whether more may be sent. most bounds the limit.
func (w *Window) Open(most int64) bool { return w.bytes <= min(MinWindow+w.extra, most) }
