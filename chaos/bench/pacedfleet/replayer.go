package pacedfleet

import (
	"encoding/binary"
	"io"
	"math"
	"runtime"
	"sync"
)

var routerHandshake = greeting + "\x04\x1c\x05READY\x0bSocket-Type\x00\x00\x00\x06ROUTER"

// replayWriteSize is the size from which a part of a replay is sent. A whole one can have megabytes.
const replayWriteSize = 64 << 10

// replayer opens a ROUTER socket that serves the returned history as vLLM does.
func (s *sockets) replayer(e *encoder) (h *history, err error) {
	h = &history{}
	h.endpoint, err = s.bind(func(from io.Reader, w io.Writer) {
		serveFrames(from, w, routerHandshake, func(flags byte, body []byte) error {
			if flags != 0 || len(body) != 8 { // only the last frame of a request matters
				return nil
			}
			return writeReplay(w, e, h.replay(binary.BigEndian.Uint64(body)))
		})
	})
	return h, err
}

// writeReplay sends the batches and the end marker, each after an empty delimiter.
func writeReplay(w io.Writer, e *encoder, batches []replayedBatch) error {
	var b []byte
	for i := range batches {
		batch := &batches[i]
		b, _ = e.appendMessage(append(b, flagMore, 0), batch.sequence, &batch.update, batch.time)
		if len(b) >= replayWriteSize {
			if _, err := w.Write(b); err != nil {
				return err
			}
			b = b[:0]
			awaitTurn()
		}
	}
	_, err := w.Write(appendMessageHead(append(b, flagMore, 0), math.MaxUint64))
	return err
}

// replayTurns has all replays but one wait outside the scheduler's queue. Real engines share no CPU. Here, a long queue
// would delay the pongs of all other workers, which a node cannot tell from a full network.
var replayTurns sync.Mutex

func awaitTurn() {
	replayTurns.Lock()
	defer replayTurns.Unlock()
	runtime.Gosched()
}
