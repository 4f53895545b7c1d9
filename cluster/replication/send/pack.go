package send

import (
	"sync"

	"github.com/kvcluster/kvcluster/cluster/replication/wire"
	"github.com/kvcluster/kvcluster/indexer"
)

const (
	// windowBytes is the approximate memory budget for the packing windows of all outgoing sessions. A new
	// session gets this amount divided by the current number of other members. Incoming sessions use as much again.
	windowBytes = 4 << 20
	// keepBytes is the largest packing buffer that a writer retains. It fits a prompt of 16,000 new blocks.
	keepBytes = 256 << 10
)

// packing compresses the live frames of one session by omitting what the receiver has from earlier frames.
// Frames must therefore be packed in the order in which the link numbers them.
type packing struct {
	mu     sync.Mutex // guards packer; held from packing a frame until the link has numbered it
	packer *wire.Packer
}

// sendFrame packs and sends a live frame. It returns the message number, the payload size in bytes, and the
// number of blocks that were sent as references because the receiver already had their hashes.
func (s *session) sendFrame(w *writer, f indexer.Frame) (n uint64, size, known int, err error) {
	o := &s.packing
	o.mu.Lock()
	defer o.mu.Unlock()
	payload := o.packer.AppendFrame(w.packed[:0], f)
	if cap(payload) <= keepBytes {
		w.packed = payload
	}
	send := w.f.links.Send
	if w.batching {
		send = w.f.links.Queue
	}
	if n, err = send(s.id, payload); err != nil {
		return 0, 0, 0, err
	}
	o.packer.Sent()
	return n, len(payload), o.packer.Named(), nil
}
