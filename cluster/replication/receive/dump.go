package receive

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/kvcluster/kvcluster/cluster/internal/buffers"
	"github.com/kvcluster/kvcluster/cluster/replication/wire"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/transport/link"
)

// dumps retains encoded dumps until they are fetched or expire.
type dumps struct {
	// mu guards the fields in it and the fields of each dump.
	mu struct {
		sync.Mutex
		kept  map[dumpKey]*dump // finished dumps, and placeholders that RPCs wait on
		bytes int64             // total size of the finished dumps
		ended bool              // Run has ended
	}
}

// dumpKey identifies a dump by the requesting peer and the token of its fence or peek.
type dumpKey struct {
	peer  string
	token uint64
}

// dump is a finished dump, or a placeholder for one whose fence has not arrived. dumps.mu guards it.
type dump struct {
	made    chan struct{} // closed when done is set
	done    bool          // bytes and err are final
	bytes   []byte        // the encoded replicas
	err     error         // why no dump could be made
	session link.Session  // the session that sent the fence; zero for a peek
	waiting int           // number of RPCs blocked in wait
	expires time.Time     // valid once done is set
}

// wait blocks until the dump is finished and returns it. The RPC may arrive before the fence.
func (d *dumps) wait(ctx context.Context, k dumpKey) ([]byte, error) {
	d.mu.Lock()
	e := d.mu.kept[k]
	if e == nil {
		if d.mu.ended {
			d.mu.Unlock()
			return nil, ErrClosed
		}
		e = &dump{made: make(chan struct{})}
		d.mu.kept[k] = e
	}
	e.waiting++
	d.mu.Unlock()
	var err error
	select {
	case <-e.made:
	case <-ctx.Done():
		err = ctx.Err()
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	e.waiting--
	switch {
	case e.done:
		return e.bytes, e.err
	case e.waiting == 0 && d.mu.kept[k] == e:
		delete(d.mu.kept, k)
	}
	return nil, err
}

// finish stores a dump or its error and wakes the RPCs that wait for it.
func (d *dumps) finish(k dumpKey, s link.Session, bytes []byte, err error, expires time.Time) {
	d.mu.Lock()
	defer d.mu.Unlock()
	e := d.mu.kept[k]
	if e == nil {
		e = &dump{made: make(chan struct{})}
		d.mu.kept[k] = e
	}
	if e.done || d.mu.ended {
		return
	}
	e.done, e.bytes, e.err, e.session, e.expires = true, bytes, err, s, expires
	d.mu.bytes += int64(len(bytes))
	close(e.made)
}

// budget returns how many bytes one more dump may have. It returns 0 if limit dumps are already retained.
func (d *dumps) budget(limit int, bytes int64) int64 {
	d.mu.Lock()
	defer d.mu.Unlock()
	n := 0
	for _, e := range d.mu.kept {
		if e.done {
			n++
		}
	}
	if n >= limit {
		return 0
	}
	return bytes - d.mu.bytes
}

// retainsLarge reports whether a dump of several pieces is retained, for a peek or else for a fence.
func (d *dumps) retainsLarge(peek bool) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, e := range d.mu.kept {
		if len(e.bytes) > buffers.Piece && (e.session == link.Session{}) == peek {
			return true
		}
	}
	return false
}

func (d *dumps) len() int {
	d.mu.Lock()
	defer d.mu.Unlock()
	return len(d.mu.kept)
}

// renew extends the expiry time of a dump that is being fetched.
func (d *dumps) renew(k dumpKey, expires time.Time) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if e := d.mu.kept[k]; e != nil {
		e.expires = expires
	}
}

func (d *dumps) drop(k dumpKey) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.dropLocked(k)
}

func (d *dumps) dropLocked(k dumpKey) {
	if e := d.mu.kept[k]; e != nil && e.done {
		d.mu.bytes -= int64(len(e.bytes))
		delete(d.mu.kept, k)
	}
}

// expire drops the finished dumps whose expiry time has passed.
func (d *dumps) expire(now time.Time) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for k, e := range d.mu.kept {
		if e.done && !now.Before(e.expires) {
			d.dropLocked(k)
		}
	}
}

// forget drops the dumps of a session that has ended.
func (d *dumps) forget(s link.Session) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for k, e := range d.mu.kept {
		if e.session == s {
			d.dropLocked(k)
		}
	}
}

// end fails all waiting RPCs with ErrClosed and drops all dumps.
func (d *dumps) end() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.mu.ended = true
	for k, e := range d.mu.kept {
		if !e.done {
			e.done, e.err = true, ErrClosed
			close(e.made)
		}
		d.dropLocked(k)
	}
}

// fence handles a Fence message: it applies all earlier messages and then captures the replicas. If the dump
// fails, the error goes to the RPC that fetches it, and the session continues.
func (w *sessionWorker) fence(ctx context.Context, m *wire.Message) error {
	if err := w.writer.Flush(ctx); err != nil {
		return err
	}
	w.openResynced()
	if w.hasOtherCarrier(m) {
		if err := w.quiesce(ctx, m.Group, m.Slot); err != nil {
			return err
		}
	}
	k := dumpKey{w.carrier.session.Peer, m.Token}
	finish := func(bytes []byte, err error) {
		if ctx.Err() == nil {
			w.o.dumps.finish(k, w.carrier.session, bytes, err, time.Now().Add(w.o.cfg.DumpTTL))
		}
	}
	switch c, err := w.o.capture(ctx, m.SlotIncarnation, w.o.observe(m.SlotIncarnation, m.Partitions)); {
	case err != nil:
		finish(nil, err)
	case c.Blocks()*buffers.Encoding <= buffers.Piece:
		finish(w.o.dump(ctx, c, false))
	default: // the session carries other streams too
		w.dumping.Go(func() { finish(w.o.dump(ctx, c, false)) })
	}
	return ctx.Err()
}

// hasOtherCarrier reports whether any existing replica that the fence names is not carried by w.
func (w *sessionWorker) hasOtherCarrier(m *wire.Message) bool {
	for _, p := range m.Partitions {
		if _, r := w.o.table.find(m.Group, p, m.Slot); r != nil && carrierOf(r.state.Load()) != w.id {
			return true
		}
	}
	return false
}

// serveDump handles wire.MethodDump.
func (o *Owner) serveDump(ctx context.Context, peer string, req []byte) ([]byte, error) {
	r, err := wire.DecodeDumpRequest(req)
	if err != nil {
		return nil, err
	}
	k := dumpKey{peer, r.Token}
	bytes, err := o.dumps.wait(ctx, k)
	if err != nil {
		o.dumps.drop(k)
		return nil, fmt.Errorf("dump %#x: %w", r.Token, err)
	}
	return o.chunk(k, bytes, r.Offset)
}

// chunk returns the part of a dump that begins at offset, and drops the dump with its last chunk. If that
// response is lost, the peer has to send another fence.
func (o *Owner) chunk(k dumpKey, bytes []byte, offset uint64) ([]byte, error) {
	if offset >= uint64(len(bytes)) {
		return nil, fmt.Errorf("dump %#x at %d of %d bytes: %w", k.token, offset, len(bytes), ErrNoDump)
	}
	c := wire.Chunk{Token: k.token, Total: uint64(len(bytes)), Bytes: bytes[offset:]}
	if len(c.Bytes) > buffers.Piece {
		c.Bytes = c.Bytes[:buffers.Piece]
		o.dumps.renew(k, time.Now().Add(o.cfg.DumpTTL))
	} else {
		defer o.dumps.drop(k)
	}
	return c.Append(nil), nil
}

// servePeek handles wire.MethodPeek. It retains the dump only if it needs more than one chunk.
func (o *Owner) servePeek(ctx context.Context, peer string, req []byte) ([]byte, error) {
	r, err := wire.DecodePeekRequest(req)
	if err != nil {
		return nil, err
	}
	bytes, err := o.Peek(ctx, r.SlotIncarnation, r.Partitions)
	if err != nil {
		return nil, err
	}
	k := dumpKey{peer, rand.Uint64()}
	if len(bytes) > buffers.Piece {
		o.dumps.finish(k, link.Session{}, bytes, nil, time.Now().Add(o.cfg.DumpTTL))
	}
	if len(bytes) == 0 {
		return wire.Chunk{Token: k.token}.Append(nil), nil
	}
	return o.chunk(k, bytes, 0)
}

// Peek dumps replicas without a fence, in the format that wire.DecodeReplicas reads. Empty partitions
// selects all open replicas of the slot. Peek first waits for frames in flight to the index, so that the
// dump contains all that was admitted before the call.
func (o *Owner) Peek(ctx context.Context, l wire.SlotIncarnation, partitions []indexer.PartitionID) ([]byte, error) {
	if err := o.quiesce(ctx, l.Group, l.Slot, nil); err != nil {
		return nil, fmt.Errorf("dump %v: %w", l, err)
	}
	if g := at(&o.table.groups, int(l.Group)); g != nil && len(partitions) == 0 {
		for p, r := range g.ofSlot(l.Slot) {
			if phase(r.state.Load()) == open {
				partitions = append(partitions, p)
			}
		}
	}
	c, err := o.capture(ctx, l, o.observe(l, partitions))
	if err != nil {
		return nil, err
	}
	return o.dump(ctx, c, true)
}
