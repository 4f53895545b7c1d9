package receive

import (
	"errors"
	"fmt"
	"slices"
	"testing"

	"github.com/kvcluster/kvcluster/cluster/replication/wire"
)

// An owner is silent while its stream is released, and receives the outgoing node's last messages
// only after the fence. The replica that misses one must be neither read nor continued as current.
func TestHandoverRefusesAReplicaThatMissedAMessage(t *testing.T) {
	const successor = 9
	for name, last := range map[string]func(*stream) []byte{
		"frame":  func(s *stream) []byte { return wire.AppendFrame(nil, s.drop(0, 2)) },
		"close":  func(s *stream) []byte { return wire.AppendClose(nil, s.SlotIncarnation, s.epoch, list(0)) },
		"resync": func(s *stream) []byte { return s.resyncPayloads(0)[0] },
	} {
		for _, fenceFirst := range []bool{false, true} {
			err := inWorld(t, func(w *world) error {
				a, s, err := opened(w)
				if err != nil {
					return err
				}
				begin := func() { w.owner.SetFence(s.SlotIncarnation, successor, s.epoch) }
				if fenceFirst {
					w.owner.SetFence(s.SlotIncarnation, successor, 0)
				} else {
					begin()
				}
				a.send(last(s))
				if err := a.awaitAcks(); err != nil {
					return err
				}
				if fenceFirst {
					begin()
				}
				var current []bool
				for _, l := range w.owner.AppliedPositions(s.SlotIncarnation).Replicas {
					current = append(current, l.Current)
				}
				if !slices.Equal(current, []bool{false, true}) {
					err = fmt.Errorf("the positions of partitions 0 and 5 are current: %v", current)
				}
				return errors.Join(err, w.wantUnreadable("missed a message", s, 0), w.wantReadable("missed nothing", s, 5))
			})
			if err != nil {
				t.Errorf("%s, fence first %t: %v", name, fenceFirst, err)
			}
		}
	}
}
