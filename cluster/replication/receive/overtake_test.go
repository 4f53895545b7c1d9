package receive

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/cluster/replication/wire"
)

// stallFrames shuts the index's gate and sends frames of s, which then remain in flight.
func (w *world) stallFrames(a *sender, s *stream) {
	w.index.slowEpoch.Store(s.epoch)
	w.index.shut()
	for range 5 {
		a.send(wire.AppendFrame(nil, s.frame(0, 1)))
	}
	time.Sleep(50 * time.Millisecond)
}

// failOver acts as a new ingest node: it resyncs partition 0 of s with different content in a new epoch.
func (c *sender) failOver(s *stream, epoch uint64) *stream {
	next := newStream(s.Slot, s.Incarnation, epoch)
	next.seq = 100 * epoch
	next.frame(0, 4)
	for _, p := range next.resyncPayloads(0) {
		c.send(p)
	}
	time.Sleep(50 * time.Millisecond)
	return next
}

// A resync never overtakes the previous ingest node's frames, regardless of how the owner learned the new
// epoch and of whether the replica is still open.
func TestResyncWaitsForOlderFrames(t *testing.T) {
	const epoch = 6
	for name, announce := range map[string]func(*world, *stream){
		"by the resync": func(*world, *stream) {},
		"by the log":    func(w *world, s *stream) { w.owner.SetFence(s.SlotIncarnation, epoch, 0) },
		"by an adoption that gave up": func(w *world, s *stream) {
			ctx, cancel := context.WithTimeout(context.Background(), time.Millisecond)
			defer cancel()
			_, _ = w.owner.Adopt(ctx, s.SlotIncarnation, epoch) // times out, because the gate is shut
		},
	} {
		for _, shut := range []bool{false, true} {
			err := inWorld(t, func(w *world) error {
				a, s, err := opened(w)
				if err != nil {
					return err
				}
				c := w.start("c")
				w.stallFrames(a, s)
				if sl, r := w.owner.table.find(s.Group, 0, s.Slot); shut {
					r.close(sl, carrierOf(r.state.Load()), false)
				}
				announce(w, s)
				next := c.failOver(s, epoch)
				w.index.open()
				return errors.Join(a.awaitAcks(), c.awaitAcks(), w.wantReadable("taken over", next, 0))
			})
			if err != nil {
				t.Errorf("epoch told %s, replica closed %t: %v", name, shut, err)
			}
		}
	}
}

// The log may reassign a stream before the deposed ingest node's first message arrives.
func TestFenceHoldsForAnIncarnationThatArrivesLater(t *testing.T) {
	for name, arrive := range map[string]func(*world) (*stream, error){
		"open": func(w *world) (*stream, error) {
			_, s, err := opened(w)
			return s, err
		},
		"resync": func(w *world) (*stream, error) {
			a := w.start("a")
			return a.failOver(newStream(3, 10, 4), 4), a.awaitAcks()
		},
	} {
		for incarnation, fenced := range map[uint64]bool{10: true, 9: false} {
			err := inWorld(t, func(w *world) error {
				w.owner.SetFence(newStream(3, incarnation, 4).SlotIncarnation, 6, 0)
				s, err := arrive(w)
				if !fenced {
					return errors.Join(err, w.wantReadable("another incarnation is fenced", s, 0))
				}
				err = errors.Join(err, w.wantUnreadable("old epoch", s, 0))
				c := w.start("c")
				next := c.failOver(s, 6)
				return errors.Join(err, c.awaitAcks(), w.wantReadable("new epoch", next, 0))
			})
			if err != nil {
				t.Errorf("%s, fence for incarnation %d: %v", name, incarnation, err)
			}
		}
	}
}

// An ingest node that is fenced while it waits for its predecessor's frames does not change the replica.
func TestReplacedWhileWaiting(t *testing.T) {
	err := inWorld(t, func(w *world) error {
		a, s, err := opened(w)
		if err != nil {
			return err
		}
		c := w.start("c")
		w.stallFrames(a, s)
		c.failOver(s, 6)
		w.owner.SetFence(s.SlotIncarnation, 7, 0)
		w.index.open()
		if err := errors.Join(a.awaitAcks(), c.awaitAcks()); err != nil {
			return err
		}
		if len(w.owner.AppliedPositions(s.SlotIncarnation).Replicas) != 2 {
			return errors.New("the next ingest node finds a replica closed")
		}
		return nil
	})
	if err != nil {
		t.Error(err)
	}
}
