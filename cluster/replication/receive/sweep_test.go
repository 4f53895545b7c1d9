package receive

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/shard"
)

// placed is a shard map with one slot, in stripe 3.
type placed struct {
	received shard.StripeSet
	epoch    uint64
}

func (p placed) Received(indexer.PartitionID) shard.StripeSet { return p.received }

func (p placed) Slot(indexer.GroupID, indexer.Slot, uint64) (shard.Stripe, uint64, bool) {
	return 3, p.epoch, true
}

func (p placed) confirm(context.Context) (Placement, error) { return p, nil }

// sendResync adds content to partition 0 of the stream and sends a resync of it.
func sendResync(from *sender, s *stream) {
	s.frame(0, 3)
	for _, payload := range s.resyncPayloads(0) {
		from.send(payload)
	}
}

func TestSweep(t *testing.T) {
	gone, otherStripes := placed{0, 6}, ^shard.Stripe(3).Set()
	for _, c := range []struct {
		name           string
		local, current placed
		ended, freed   bool
	}{
		{"former owner after a failover", gone, gone, false, true},
		{"narrowed stripes", placed{otherStripes, 6}, placed{otherStripes, 6}, false, true},
		{"session ended", placed{0, 5}, placed{0, 5}, true, true},
		{"still written by its ingest node", placed{0, 5}, placed{0, 5}, false, false},
		{"owned stripe", placed{^otherStripes, 6}, placed{^otherStripes, 6}, true, false},
		{"local map is behind", gone, placed{shard.AllStripes, 6}, true, false},
	} {
		if err := inWorld(t, func(w *world) error {
			a, s := w.start("a"), newStream(1, 5, 5)
			sendResync(a, s)
			if err := a.awaitAcks(); err != nil {
				return err
			}
			if c.ended {
				w.owner.Forget("a")
				time.Sleep(time.Second)
			}
			noLeader := errors.New("no leader")
			err := w.owner.Sweep(t.Context(), c.local, func(context.Context) (Placement, error) { return nil, noLeader })
			if w.have(s, 0) != s.want(0) || c.freed && !errors.Is(err, noLeader) {
				return fmt.Errorf("without a confirmed map: %v, content %q", err, w.have(s, 0))
			}
			for range 2 {
				if err := w.owner.Sweep(t.Context(), c.local, c.current.confirm); err != nil {
					return err
				}
			}
			want, swept := s.want(0), uint64(0)
			if c.freed {
				want, swept = "", 1
			}
			if got := w.owner.Stats().Swept; w.have(s, 0) != want || got != swept || len(w.owner.AppliedPositions(s.SlotIncarnation).Replicas) != 1-int(swept) {
				return fmt.Errorf("swept %d, content %q, positions %v", got, w.have(s, 0), w.owner.AppliedPositions(s.SlotIncarnation))
			}
			return nil
		}); err != nil {
			t.Errorf("%s: %v", c.name, err)
		}
	}
}

// The partition returns to this node during a sweep. The clear must not hit the new content.
func TestResyncDuringSweep(t *testing.T) {
	for _, beforeClear := range []bool{true, false} {
		if err := inWorld(t, func(w *world) error {
			a, b, s := w.start("a"), w.start("b"), newStream(1, 5, 5)
			sendResync(a, s)
			if err := a.awaitAcks(); err != nil {
				return err
			}
			s.epoch = 6
			done := make(chan error, 1)
			go func() {
				done <- w.owner.Sweep(t.Context(), placed{0, 6}, func(context.Context) (Placement, error) {
					if beforeClear {
						sendResync(b, s)
						return placed{0, 6}, b.awaitAcks()
					}
					w.index.shut()
					return placed{0, 6}, nil
				})
			}()
			time.Sleep(time.Second)
			if !beforeClear {
				if w.owner.BeginLocal(s.SlotIncarnation, 5, 0) {
					t.Error("a local resync began while the clear was not applied")
				}
				sendResync(b, s)
				time.Sleep(time.Second)
				if _, r := w.owner.table.find(s.Group, 0, s.Slot); r.state.Load() != freeing {
					t.Error("a resync began while the clear was not applied")
				}
				w.index.open()
			}
			if err := errors.Join(<-done, b.awaitAcks()); err != nil {
				return err
			}
			return w.wantReadable("after the sweep", s, 0)
		}); err != nil {
			t.Errorf("resync before the clear %t: %v", beforeClear, err)
		}
	}
}
