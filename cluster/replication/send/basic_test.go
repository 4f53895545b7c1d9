package send

import (
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/goleak"

	"github.com/kvcluster/kvcluster/cluster/state"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// threeNodes returns a world with nodes a, b and c. Nodes a and b own all partitions, and a ingests
// four streams.
func threeNodes(t *testing.T, tune func(*Config)) *world {
	w := newWorld(t, 4, tune)
	for _, name := range []string{"a", "b", "c"} {
		w.start(name)
	}
	for p := range w.partitions {
		w.begin(state.Move{Partition: p, To: "a"})
		w.begin(state.Move{Partition: p, To: "b"})
	}
	for _, worker := range []string{"i0", "i1", "i2", "i3"} {
		w.register(worker, "a")
	}
	w.node("a").startFeed(1, 2*time.Millisecond)
	return w
}

// end waits for the world to settle, compares all replicas with the reference, reports anomalies and stops
// all nodes.
func (w *world) end(within time.Duration) {
	w.t.Helper()
	w.endWith(within, true)
}

// endLenient is like end but ignores anomalies. Use it if replicas went out of sync without the
// sender's knowledge.
func (w *world) endLenient(within time.Duration) {
	w.t.Helper()
	w.endWith(within, false)
}

func (w *world) endWith(within time.Duration, strict bool) {
	w.t.Helper()
	for _, n := range w.all() {
		if n.feed() != nil {
			n.feed().setQuiet(true)
		}
	}
	if err := w.settled(within); err != nil {
		w.t.Error(err)
	}
	if replicas, errs := w.compare(); len(errs) > 0 || replicas == 0 {
		w.t.Errorf("%d replicas compared, %d differences; the first: %s", replicas, len(errs), first(errs))
	}
	for _, o := range w.anomalies() {
		if strict {
			w.t.Error(o)
		}
	}
	for _, f := range w.failed() {
		w.t.Error("violation:", f)
	}
	w.stopAll()
	time.Sleep(time.Minute) // let RPC timers expire
}

func first(errs []string) string {
	if len(errs) == 0 {
		return ""
	}
	return errs[0]
}

// Frames reach all owners. A new replica is resynced while frames keep flowing, and the layout change then
// commits automatically.
func TestDualWriteAndMove(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := threeNodes(t, nil)
		time.Sleep(2 * time.Second)
		for p := range w.partitions {
			drop := []string{"a", "b"}[p%2]
			w.begin(state.Move{Partition: p, To: "c", Drop: drop})
		}
		time.Sleep(3 * time.Second)
		v := w.view()
		if len(v.Jobs) > 0 {
			t.Errorf("changes have not committed: %+v", v.Jobs)
		}
		for p := range w.partitions {
			if !v.Ready(p, "c") {
				t.Errorf("c does not own partition %d", p)
			}
		}
		if st := w.node("a").fan.Stats(); st.Peers["c"].Resyncs == 0 {
			t.Errorf("nothing was resynced: %+v", st)
		}
		w.end(10 * time.Second)
	})
}
