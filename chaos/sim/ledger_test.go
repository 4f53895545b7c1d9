package sim

import (
	"strings"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/cluster/state"
)

// mapAt returns a shard map in which owner owns partition 0.
func mapAt(index uint64, owner string) *state.View {
	return &state.View{Index: index, Owners: [][]state.Owner{{{Name: owner, Boot: 1}}}, Catalog: state.New().View().Catalog}
}

// The ledger rejects exactly those histories that contradict the order of the log.
func TestLedger(t *testing.T) {
	bootstrap := state.Command{ID: [16]byte{1}, Bootstrap: &state.BootstrapConfig{ClusterID: "c", Partitions: 4, Replicas: 1}}
	abort := func(id byte) state.Command { return state.Command{ID: [16]byte{id}, Abort: new(uint64(1))} }
	s := state.New()
	s.Apply(4, bootstrap)
	refused := s.Apply(6, abort(2))
	log := []entry{{4, bootstrap}, {6, abort(2)}, {8, abort(3)}}

	for _, c := range []struct {
		name  string
		wrong string // part of the expected problem; "" if none is expected
		do    func(l *ledger) string
	}{
		{"a read behind a command", "", func(l *ledger) string {
			l.responded(l.submitted("a", [16]byte{2}), refused)
			return l.read("b", l.committed(), 6)
		}},
		{"a read that misses a command", "although 6 was known", func(l *ledger) string {
			l.responded(l.submitted("a", [16]byte{2}), refused)
			return l.read("b", l.committed(), 5)
		}},
		{"a read beside a command", "", func(l *ledger) string {
			known := l.committed()
			l.responded(l.submitted("a", [16]byte{2}), refused)
			return l.read("b", known, 5)
		}},
		{"a read that misses what another one had", "although 6 was known", func(l *ledger) string {
			return l.read("a", l.committed(), 6) + l.read("b", l.committed(), 5)
		}},
		{"one map everywhere", "", func(l *ledger) string { return l.checkMap("a", mapAt(5, "x")) + l.checkMap("b", mapAt(5, "x")) }},
		{"two maps with one index", "another one at b than it was at a", func(l *ledger) string {
			return l.checkMap("a", mapAt(5, "x")) + l.checkMap("a", mapAt(6, "y")) + l.checkMap("b", mapAt(5, "y"))
		}},
		{"an old map, and it is said", "", func(l *ledger) string {
			l.checkMap("a", mapAt(6, "x"))
			time.Sleep(time.Second)
			return l.checkMapAge("b", 5, time.Second)
		}},
		{"an old map for a new one", "vouches that its map", func(l *ledger) string {
			l.checkMap("a", mapAt(5, "x"))
			l.checkMap("a", mapAt(6, "x"))
			l.checkMap("a", mapAt(7, "x"))
			time.Sleep(time.Second)
			return l.checkMapAge("b", 5, time.Second-1)
		}},
		{"answers that the log explains", "", func(l *ledger) string {
			l.responded(l.submitted("a", [16]byte{2}), refused)
			l.submitted("a", [16]byte{3}) // without a response, in the log
			l.submitted("a", [16]byte{9}) // without a response, not in the log
			return l.read("a", 0, 8) + l.record(log)
		}},
		{"an entry that was never committed", "", func(l *ledger) string {
			l.responded(l.submitted("a", [16]byte{2}), refused)
			problem := l.record(log)
			time.Sleep(time.Second)
			return problem + l.checkMapAge("b", 6, 0) + l.read("b", l.committed(), 6)
		}},
		{"a command that was lost", "is not in the log", func(l *ledger) string {
			l.responded(l.submitted("a", [16]byte{9}), refused)
			return l.record(log)
		}},
		{"an outcome that is another one", "by the log it is", func(l *ledger) string {
			l.responded(l.submitted("a", [16]byte{2}), state.Result{Index: 6})
			return l.record(log)
		}},
		{"a command before what was known", "although 9 was known", func(l *ledger) string {
			l.read("a", 0, 9)
			l.submitted("a", [16]byte{3})
			return l.record(log)
		}},
		{"a command that came twice", "", func(l *ledger) string {
			l.responded(l.submitted("a", [16]byte{2}), refused)
			return l.read("a", 0, 9) + l.record(append(log, entry{9, abort(2)}))
		}},
		{"a map that the log does not give", "another one at the log", func(l *ledger) string {
			l.checkMap("a", mapAt(6, "x"))
			return l.record(log)
		}},
	} {
		inBubble(t, func(t *testing.T) {
			if got := c.do(newLedger()); (got != "") != (c.wrong != "") || !strings.Contains(got, c.wrong) {
				t.Errorf("%s: found %q, want %q", c.name, got, c.wrong)
			}
		})
	}
}
