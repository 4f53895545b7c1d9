package stream

import (
	"fmt"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/cluster/stream/internal/diagnose"
)

func TestClearedRanksAreListedUntilTheyExpireOrLeave(t *testing.T) {
	const workers = MaxClearedNames + 4
	protocol14 := func(_ *Config, d *Deps) { d.Supports = func(p int) bool { return p <= state.Protocol14 } }
	run(t, []option{protocol14}, func(w *world) {
		want := func(ranks, names int) {
			t.Helper()
			w.settle()
			gotRanks, gotNames := 0, 0
			for _, c := range w.m.AppendCleared(nil) {
				gotRanks, gotNames = gotRanks+c.Ranks, gotNames+len(c.Workers)
			}
			equal(t, "cleared ranks", gotRanks, ranks)
			equal(t, "named workers", gotNames, names)
		}
		var engines []*mockEngine
		for i := range workers {
			e := w.engine(fmt.Sprint("e", i), false)
			w.register(fmt.Sprint("w", i), e)
			e.publish(batch(store("", "abc")))
			engines = append(engines, e)
		}
		want(0, 0)
		for _, e := range engines {
			e.next += 3
			e.publish(batch(store("", "xy")))
		}
		want(workers, MaxClearedNames)
		for i := range 10 {
			w.unregister(fmt.Sprint("w", i), nil)
		}
		want(workers-10, workers-10)
		w.wait(diagnose.ReportedFor - time.Minute)
		want(workers-10, workers-10)
		w.wait(time.Minute + 10*time.Second)
		want(0, 0)
	})
}
