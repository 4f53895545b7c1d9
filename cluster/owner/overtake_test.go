package owner

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/cluster/copywire"
)

// underWay leaves frames of s on their way to the index, whose gate is shut.
func (w *world) underWay(a *sender, s *stream) {
	w.index.slowTenure.Store(s.tenure)
	w.index.shut()
	for range 5 {
		a.send(copywire.AppendFrame(nil, s.frame(0, 1)))
	}
	time.Sleep(50 * time.Millisecond)
}

// takeOver fills partition 0 of the slot of s with other content, under another tenure.
func (c *sender) takeOver(s *stream, tenure uint64) *stream {
	next := newStream(s.Slot, s.Life, tenure)
	next.seq = 100 * tenure
	next.frame(0, 4)
	for _, p := range next.fill(0) {
		c.send(p)
	}
	time.Sleep(50 * time.Millisecond)
	return next
}

// A fill does not overtake what an earlier reader wrote, however its tenure became known
// and whatever has become of the copy.
func TestFillOvertakesNothing(t *testing.T) {
	const tenure = 6
	for name, tell := range map[string]func(*world, *stream){
		"by the fill": func(*world, *stream) {},
		"by the log":  func(w *world, s *stream) { w.owner.Fence(s.SlotLife, tenure) },
		"by an adoption that gave up": func(w *world, s *stream) {
			ctx, cancel := context.WithTimeout(context.Background(), time.Millisecond)
			defer cancel()
			_, _ = w.owner.Adopt(ctx, s.SlotLife, tenure) // the gate is shut
		},
	} {
		for _, shut := range []bool{false, true} {
			err := inWorld(t, mutant{}, func(w *world) error {
				a, s, err := opened(w)
				if err != nil {
					return err
				}
				c := w.start("c")
				w.underWay(a, s)
				if _, r := w.owner.table.find(s.Group, 0, s.Slot); shut {
					r.close(carrierOf(r.state.Load()), false)
				}
				tell(w, s)
				next := c.takeOver(s, tenure)
				w.index.open()
				return errors.Join(a.settled(), c.settled(), w.is("taken over", next, 0))
			})
			if err != nil {
				t.Errorf("tenure told %s, copy closed %t: %v", name, shut, err)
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
			return a.takeOver(newStream(3, 10, 4), 4), a.settled()
		},
	} {
		for life, fenced := range map[uint64]bool{10: true, 9: false} {
			err := inWorld(t, mutant{}, func(w *world) error {
				w.owner.Fence(newStream(3, life, 4).SlotLife, 6)
				s, err := arrive(w)
				if !fenced {
					return errors.Join(err, w.is("another incarnation is fenced", s, 0))
				}
				err = errors.Join(err, w.isNot("old epoch", s, 0))
				c := w.start("c")
				next := c.takeOver(s, 6)
				return errors.Join(err, c.settled(), w.is("new epoch", next, 0))
			})
			if err != nil {
				t.Errorf("%s, fence for incarnation %d: %v", name, life, err)
			}
		}
	}
}

// A reader that is replaced while it waits for its predecessor leaves the copy alone.
func TestReplacedWhileWaiting(t *testing.T) {
	err := inWorld(t, mutant{}, func(w *world) error {
		a, s, err := opened(w)
		if err != nil {
			return err
		}
		c := w.start("c")
		w.underWay(a, s)
		c.takeOver(s, 6)
		w.owner.Fence(s.SlotLife, 7)
		w.index.open()
		if err := errors.Join(a.settled(), c.settled()); err != nil {
			return err
		}
		if len(w.owner.Labels(s.SlotLife).Copies) != 2 {
			return errors.New("the next reader finds a copy closed")
		}
		return nil
	})
	if err != nil {
		t.Error(err)
	}
}
