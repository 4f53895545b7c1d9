package state

import (
	"reflect"
	"testing"

	"github.com/kvcluster/kvcluster/shard/catalog"
)

// A state that is restored from a snapshot after every entry has the same views and results as the original,
// while jobs are running and a leaving member restarts.
func TestRestoredStateBehavesTheSame(t *testing.T) {
	a, b := newLog("n0", "n1", "n2"), newLog("n0", "n1", "n2")
	leaving, unknown := "n0", catalog.Unregistration{Worker: "3", Model: "m"}
	for step, do := range []func(*log) Result{
		func(l *log) Result { return l.introduce("n2", 4) },
		func(l *log) Result { return l.register("1", "n1") },
		func(l *log) Result { return l.begin(Move{Partition: 0, To: "n0"}) },
		func(l *log) Result { return l.begin(Move{Partition: 7, To: "n1"}) },
		func(l *log) Result { return l.do(Command{Leave: &leaving}) },
		func(l *log) Result { return l.do(Command{Unregister: &Unregister{unknown}}) },
		func(l *log) Result { return l.report(l.View().Jobs[0].ID, "n1") },
		func(l *log) Result { return l.introduce("n0", 4) },
		func(l *log) Result { return l.begin(Move{Partition: 7, To: "n1"}) },
		func(l *log) Result { return l.register("2", "n0") },
	} {
		if ra, rb := do(a), do(b); !reflect.DeepEqual(ra, rb) {
			t.Fatalf("step %d: %+v and, restored, %+v", step, ra, rb)
		}
		raw, err := b.Snapshot()
		if err != nil {
			t.Fatal(err)
		}
		if b.State, err = Restore(raw); err != nil {
			t.Fatal(err)
		}
		if va, vb := canonical(a.State), canonical(b.State); va != vb {
			t.Fatalf("step %d: views differ\n%s\n%s", step, va, vb)
		}
	}
}
