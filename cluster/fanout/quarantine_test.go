package fanout

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvcluster/kvcluster/cluster/state"
)

// An isolated member gets no frames of the replicas that another member has, and is resynced when it returns.
func TestIsolatedMemberGetsNoFrames(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := threeNodes(t, mutant{}, nil)
		w.must(state.Command{RaiseProtocol: new(state.Protocol10), Boots: []uint64{w.node("a").boot, w.node("b").boot, w.node("c").boot}})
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
