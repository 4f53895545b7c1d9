package send

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvcluster/kvcluster/cluster/state"
)

// An isolated member gets no frames of the replicas that another member has, and is resynced when it returns.
func TestIsolatedMemberGetsNoFrames(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := threeNodes(t, nil)
		w.must(state.Command{RaiseProtocol: new(state.LowestProtocol), Boots: []uint64{w.node("a").boot, w.node("b").boot, w.node("c").boot}})
		quarantine := func(q state.Quarantine) {
			w.must(state.Command{Quarantine: &state.SetQuarantine{Member: "b", Boot: w.node("b").boot, To: q}})
		}
		time.Sleep(2 * time.Second)
		quarantine(state.Quarantine{Cause: "network"})
		time.Sleep(2 * time.Second)
		sent := w.node("a").fan.Stats().Peers["b"].Frames
		time.Sleep(time.Second)
		if st := w.node("a").fan.Stats(); st.Peers["b"].Frames != sent || st.Open == 0 || st.Open != st.Missing {
			t.Errorf("want every replica open on a and closed on b, which had %d frames: %+v", sent, st)
		}
		quarantine(state.Quarantine{})
		w.end(10 * time.Second)
	})
}

// The job may wait for adoptions, which need the member's card.
func TestSidelinedMemberGetsNoFramesThatAJobDrops(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var stalled atomic.Bool
		w := threeNodes(t, func(c *Config) {
			report := c.Report
			c.Report = func(ctx context.Context, r state.Report) error {
				if stalled.Load() {
					return errors.New("stalled")
				}
				return report(ctx, r)
			}
		})
		expectClosed := func(want uint64) {
			t.Helper()
			time.Sleep(2 * time.Second)
			if st := w.node("a").fan.Stats(); st.Missing != want {
				t.Errorf("want %d closed replicas: %+v", want, st)
			}
		}
		w.must(state.Command{RaiseProtocol: new(state.LowestProtocol), Boots: []uint64{w.node("a").boot, w.node("b").boot, w.node("c").boot}})
		w.must(state.Command{Quarantine: &state.SetQuarantine{Member: "b", Boot: w.node("b").boot, To: state.Quarantine{Cause: "network", Step: 1}}})
		expectClosed(0)
		stalled.Store(true)
		w.begin(state.Move{Partition: 0, Drop: "b"}, state.Move{Partition: 1, Drop: "b", To: "c"})
		expectClosed(4) // partition 0 of each slot; c cannot serve partition 1 yet
		w.must(state.Command{Abort: &w.view().Jobs[0].ID})
		expectClosed(0)
		w.end(10 * time.Second)
	})
}
