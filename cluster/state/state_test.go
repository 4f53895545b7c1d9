package state

import (
	"errors"
	"fmt"
	"reflect"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"github.com/kvcluster/kvcluster/chaos/testtier"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

func init() { testtier.SeedRapid() }

// log applies commands with increasing indices and unique IDs.
type log struct {
	*State
	next uint64
}

func newLog(members ...string) *log {
	l := &log{State: New()}
	l.do(Command{Bootstrap: &BootstrapConfig{ClusterID: "c", Partitions: 8, Replicas: 2}})
	for _, m := range members {
		l.introduce(m, 1)
	}
	return l
}

func (l *log) do(c Command) Result {
	l.next++
	c.ID = [16]byte{byte(l.next), byte(l.next >> 8), 1}
	raw, err := c.Encode()
	if err != nil {
		panic(err)
	}
	c, err = DecodeCommand(raw) // exercises the encoding of every command
	if err != nil {
		panic(err)
	}
	return l.Apply(l.next, c)
}

func (l *log) introduce(name string, boot uint64) Result {
	return l.do(Command{Introduce: &Member{Name: name, ServerID: "id-" + name, Boot: boot}})
}

func (l *log) register(worker, node string) Result {
	return l.do(Command{Register: &Registration{Node: node, Registration: catalog.Registration{
		Worker: worker, Group: catalog.GroupKey{Model: "m", RoutingGroup: "default"}, BlockSize: 16, Endpoint: "tcp://127.0.0.1:1" + worker,
	}}})
}

func (l *log) begin(moves ...Move) Result { return l.do(Command{Begin: &Begin{Moves: moves}}) }

func (l *log) report(job uint64, node string) Result {
	v := l.View()
	boots := map[string]uint64{}
	for _, m := range v.Members {
		boots[m.Name] = m.Boot
	}
	return l.do(Command{Report: &Report{Job: job, Node: node, Version: v.Versions[node], Boots: boots}})
}

// source returns the source of an instance that has one.
func source(l *log, worker string) uint64 {
	for _, s := range l.View().Catalog.Sources() {
		if s.Worker == worker {
			return s.ID
		}
	}
	return 0
}

func ok(t *testing.T, r Result) Result {
	t.Helper()
	if r.Err() != nil {
		t.Fatal(r.Err())
	}
	return r
}

func refused(t *testing.T, r Result, sentinel error, part string) {
	t.Helper()
	if !errors.Is(r.Err(), sentinel) || !strings.Contains(r.Text, part) {
		t.Errorf("got %v, want %v with %q", r.Err(), sentinel, part)
	}
}

func TestBootstrap(t *testing.T) {
	s := New()
	refused(t, s.Apply(1, Command{Leave: new(string)}), ErrRefused, "not been bootstrapped")
	l := newLog()
	refused(t, l.do(Command{Bootstrap: &BootstrapConfig{ClusterID: "d", Partitions: 8, Replicas: 1}}), ErrRefused, "exists already")
}

// A job changes the readable shard map only when every ingest node has reported for its current assignments.
func TestJobCommitsByReports(t *testing.T) {
	l := newLog("a", "b", "c")
	for p := range uint32(8) {
		ok(t, l.begin(Move{Partition: p, To: "a"})) // no sources yet: commits at once
	}
	ok(t, l.register("1", "a"))
	ok(t, l.register("2", "b"))
	job := ok(t, l.begin(Move{Partition: 3, To: "c", Drop: "a"})).Job
	if v := l.View(); !v.Ready(3, "a") || v.Ready(3, "c") || !reflect.DeepEqual(v.Receivers(3), []string{"a", "c"}) {
		t.Fatalf("during the job: owners %v, receivers %v", v.Owners[3], v.Receivers(3))
	}
	ok(t, l.report(job, "a"))
	if l.View().Ready(3, "c") {
		t.Fatal("committed before b reported")
	}
	ok(t, l.register("3", "a")) // a's report does not cover the new source, so it must report again
	ok(t, l.report(job, "b"))
	if l.View().Ready(3, "c") {
		t.Fatal("committed although a got a source after its report")
	}
	ok(t, l.report(job, "a"))
	if v := l.View(); !v.Ready(3, "c") || v.Ready(3, "a") || len(v.Jobs) != 0 {
		t.Fatalf("after the reports: owners %v, jobs %v", v.Owners[3], v.Jobs)
	}
}

func TestReportsThatDoNotCount(t *testing.T) {
	l := newLog("a", "b")
	ok(t, l.begin(Move{Partition: 0, To: "a"}))
	ok(t, l.register("1", "a"))
	job := ok(t, l.begin(Move{Partition: 0, To: "b"})).Job
	stale := l.View().Versions["a"] - 1
	refused(t, l.do(Command{Report: &Report{Job: job, Node: "a", Version: stale, Boots: map[string]uint64{"b": 1}}}), ErrRefused, "assignments of a have changed")
	refused(t, l.do(Command{Report: &Report{Job: job, Node: "a", Version: stale + 1, Boots: map[string]uint64{"b": 9}}}), ErrRefused, "another boot ID")
	refused(t, l.report(999, "a"), ErrUnknown, "change 999")
	if l.View().Ready(0, "b") {
		t.Error("b became ready without a report that counts")
	}
}

// A restarted owner keeps its partitions but is not readable until a job has resynced it. Its sources get new
// assignment epochs.
func TestRestartedOwnerIsNotReady(t *testing.T) {
	l := newLog("a", "b")
	ok(t, l.begin(Move{Partition: 0, To: "a"}))
	ok(t, l.register("1", "a"))
	before := l.View().Assignments
	ok(t, l.introduce("a", 2))
	v := l.View()
	if v.Ready(0, "a") || len(v.Owners[0]) != 1 {
		t.Fatalf("owners %v after a restart", v.Owners[0])
	}
	for id, a := range v.Assignments {
		if a.AssignmentEpoch <= before[id].AssignmentEpoch {
			t.Errorf("source %d kept tenure %d over a restart", id, a.AssignmentEpoch)
		}
	}
	job := ok(t, l.begin(Move{Partition: 0, To: "a"})).Job
	ok(t, l.report(job, "a"))
	if !l.View().Ready(0, "a") {
		t.Error("not ready after it was filled again")
	}
}

// A target that restarts during a job loses its data, so the job is aborted.
func TestTargetRestartAbortsJob(t *testing.T) {
	l := newLog("a", "b")
	ok(t, l.begin(Move{Partition: 0, To: "a"}))
	ok(t, l.register("1", "a"))
	job := ok(t, l.begin(Move{Partition: 0, To: "b"})).Job
	ok(t, l.introduce("b", 2))
	refused(t, l.report(job, "a"), ErrUnknown, "change")
	if v := l.View(); len(v.Jobs) != 0 || v.Ready(0, "b") || !v.Ready(0, "a") {
		t.Errorf("jobs %v, owners %v", v.Jobs, v.Owners[0])
	}
}

func TestDisjointJobs(t *testing.T) {
	l := newLog("a", "b", "c")
	ok(t, l.begin(Move{Partition: 0, To: "a"}, Move{Partition: 1, To: "a"}))
	ok(t, l.register("1", "a"))
	ok(t, l.begin(Move{Partition: 0, To: "b"}))
	refused(t, l.begin(Move{Partition: 0, To: "c"}), ErrRefused, "part of change")
	ok(t, l.begin(Move{Partition: 1, To: "c"}))
	refused(t, l.begin(Move{Partition: 8, To: "c"}), ErrUnknown, "partition 8")
	refused(t, l.begin(Move{Partition: 2, To: "x"}), ErrUnknown, "member x")
	refused(t, l.begin(Move{Partition: 2, To: "c", Drop: "a"}), ErrRefused, "does not own")
	refused(t, l.begin(), ErrRefused, "without moves")
	refused(t, l.begin(Move{Partition: 7, Drop: "a"}), ErrRefused, "last complete owner")
}

// An owner may be dropped without a replacement if another owner is ready.
func TestDropOnly(t *testing.T) {
	l := newLog("a", "b")
	ok(t, l.begin(Move{Partition: 0, To: "a"}))
	ok(t, l.begin(Move{Partition: 0, To: "b"}))
	ok(t, l.begin(Move{Partition: 0, Drop: "a"}))
	if v := l.View(); len(v.Owners[0]) != 1 || !v.Ready(0, "b") {
		t.Errorf("owners %v", v.Owners[0])
	}
	refused(t, l.begin(Move{Partition: 0, Drop: "b"}), ErrRefused, "last complete owner")
}

// A job that only drops an owner is aborted if the remaining owner restarts or is removed.
func TestDropOnlyAbortsWithoutOtherOwner(t *testing.T) {
	for name, lose := range map[string]func(*log) Result{
		"restart": func(l *log) Result { return l.introduce("b", 2) },
		"removal": func(l *log) Result { return l.do(Command{Remove: new("b")}) },
	} {
		t.Run(name, func(t *testing.T) {
			l := newLog("a", "b")
			ok(t, l.begin(Move{Partition: 0, To: "a"}))
			ok(t, l.begin(Move{Partition: 0, To: "b"}))
			ok(t, l.register("1", "a"))
			job := ok(t, l.begin(Move{Partition: 0, Drop: "a"})).Job
			ok(t, lose(l))
			refused(t, l.report(job, "a"), ErrUnknown, "change")
			if !l.View().Ready(0, "a") {
				t.Errorf("owners %v", l.View().Owners[0])
			}
		})
	}
}

// Remove targets processes. A member that has restarted since is not removed, and no targeted process can
// rejoin.
func TestRemoveMeansProcesses(t *testing.T) {
	l := newLog("a", "b", "c")
	b := "b"
	ok(t, l.introduce("b", 5))
	refused(t, l.do(Command{Remove: &b, Boots: []uint64{1}}), ErrRefused, "has started again since")
	if v := l.View(); len(v.Members) != 3 || v.WasRemoved("id-b", 1) {
		t.Errorf("members %v, removed %v", v.Members, v.Removed)
	}
	ok(t, l.do(Command{Remove: &b, Boots: []uint64{5, 6}})) // 6 is running but has not been introduced yet
	for _, boot := range []uint64{5, 6} {
		refused(t, l.introduce("b", boot), ErrRefused, "was removed")
	}
	ok(t, l.introduce("b", 7))
	if v := l.View(); v.WasRemoved("id-b", 6) {
		t.Errorf("removed: %v", v.Removed)
	}
}

// Removing a member drops its partitions and assignments. Jobs wait for its sources' next ingest nodes.
func TestRemove(t *testing.T) {
	l := newLog("a", "b", "c")
	ok(t, l.begin(Move{Partition: 0, To: "a"}, Move{Partition: 1, To: "b"}))
	ok(t, l.register("1", "a"))
	ok(t, l.register("2", "b"))
	job := ok(t, l.begin(Move{Partition: 0, To: "c"})).Job
	ok(t, l.report(job, "a"))
	b := "b"
	ok(t, l.do(Command{Remove: &b})) // the only node that had not reported
	v := l.View()
	if v.Ready(0, "c") || len(v.Owners[1]) != 0 || len(v.Assignments) != 1 {
		t.Errorf("owners %v, assignments %v", v.Owners[:2], v.Assignments)
	}
	ok(t, l.do(Command{Assign: &Assign{Source: source(l, "2"), Node: "c"}})) // the new ingest node must report
	if l.View().Ready(0, "c") {
		t.Fatal("committed before the next reader of a source reported")
	}
	ok(t, l.report(job, "c"))
	if !l.View().Ready(0, "c") {
		t.Fatal("not committed although everybody reported")
	}
	refused(t, l.do(Command{Remove: &b}), ErrUnknown, "member b")
	refused(t, l.introduce("b", 1), ErrRefused, "was removed")
	if v := l.View(); !v.WasRemoved("id-b", 1) || v.WasRemoved("id-b", 7) {
		t.Errorf("removed: %v", v.Removed)
	}
	ok(t, l.introduce("b", 7)) // a new process may rejoin, empty
	if l.View().Ready(1, "b") {
		t.Error("a removed node came back as an owner")
	}
}

func TestNames(t *testing.T) {
	l := newLog("a")
	r := l.do(Command{Introduce: &Member{Name: "a", ServerID: "another", Boot: 5}})
	refused(t, r, ErrRefused, "belongs to another node")
	r = l.do(Command{Introduce: &Member{Name: "z", ServerID: "id-a", Boot: 5}})
	refused(t, r, ErrRefused, "data directory belongs to member a")
}

// The slot of an ended incarnation is reused only after every member has purged it.
func TestPurgeNeedsEveryMember(t *testing.T) {
	l := newLog("a", "b")
	ok(t, l.register("1", "a"))
	incarnation := l.View().Catalog.Workers()[0].Ranks[0].Incarnation
	old := ok(t, l.do(Command{NewIncarnation: &NewIncarnation{Worker: "1", Incarnation: incarnation}})).Retired[0]
	slotOf := func(worker string) uint32 {
		w, _ := l.View().Catalog.Worker(worker)
		return w.Ranks[0].Slot
	}
	ok(t, l.do(Command{Purged: &Purged{Member: "a", Slot: old}}))
	ok(t, l.register("2", "b"))
	if slotOf("2") == old.Slot {
		t.Fatal("slot reused before b purged it")
	}
	if got := l.View().ToPurge["b"]; len(got) != 1 || got[0] != old {
		t.Errorf("b has to purge %v", got)
	}
	ok(t, l.do(Command{Purged: &Purged{Member: "b", Slot: old}}))
	ok(t, l.register("3", "b"))
	if slotOf("3") != old.Slot {
		t.Errorf("slot %d, want the purged %d", slotOf("3"), old.Slot)
	}
}

// A process that starts after its member purged a slot does not know that the incarnation has ended, and a
// lagging peer may send it the slot's data. The slot is reused only after that process has purged it too.
func TestPurgeNeedsThePresentProcess(t *testing.T) {
	l := newLog("a", "b")
	ok(t, l.register("1", "a"))
	incarnation := l.View().Catalog.Workers()[0].Ranks[0].Incarnation
	old := ok(t, l.do(Command{NewIncarnation: &NewIncarnation{Worker: "1", Incarnation: incarnation}})).Retired[0]
	reused := func(worker string) bool {
		ok(t, l.register(worker, "b"))
		w, _ := l.View().Catalog.Worker(worker)
		return w.Ranks[0].Slot == old.Slot
	}
	purged := func(member string, boot uint64) {
		ok(t, l.do(Command{Purged: &Purged{Member: member, Boot: boot, Slot: old}}))
	}
	purged("a", 1)
	ok(t, l.introduce("a", 1)) // the same process again changes nothing
	if got := l.View().ToPurge["a"]; len(got) != 0 {
		t.Errorf("a has purged %v", got)
	}
	ok(t, l.introduce("a", 2))
	ok(t, l.introduce("c", 1))
	for _, m := range []string{"a", "c"} {
		if got := l.View().ToPurge[m]; len(got) != 1 || got[0] != old {
			t.Errorf("the new process of %s has to purge %v", m, got)
		}
	}
	purged("b", 1)
	purged("c", 1)
	if reused("2") {
		t.Fatal("slot reused before the new process of a purged it")
	}
	purged("a", 1) // was in flight when the process exited
	if reused("3") {
		t.Fatal("what the old process of a has done was counted for the new one")
	}
	purged("a", 2)
	if !reused("4") {
		t.Errorf("slot %d does not come back", old.Slot)
	}
}

// A command that is committed twice, as when a client retries after a leader change, takes effect once and
// returns the same result.
func TestCommandsAreIdempotent(t *testing.T) {
	l := newLog("a")
	c := Command{ID: [16]byte{9}, Register: &Registration{Node: "a", Registration: catalog.Registration{
		Worker: "1", Group: catalog.GroupKey{Model: "m"}, BlockSize: 16, Endpoint: "tcp://127.0.0.1:1"}}}
	first := l.Apply(100, c)
	again := l.Apply(101, c)
	if first.Err() != nil || !reflect.DeepEqual(first, again) {
		t.Errorf("first %+v, again %+v", first, again)
	}
	c.ID = [16]byte{10}
	refused(t, l.Apply(102, c), catalog.ErrConflict, "already registered")
}

// Two nodes that apply the same log have equal results and views, even if one restores snapshots in between.
func TestDeterminism(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		a, b := newLog("n0", "n1", "n2"), newLog("n0", "n1", "n2")
		for step := range rapid.IntRange(1, 60).Draw(t, "steps") {
			c := drawCommand(t, a.View())
			ra, rb := a.do(c), b.do(c)
			if !reflect.DeepEqual(ra, rb) {
				t.Fatalf("step %d: %+v and %+v", step, ra, rb)
			}
			if rapid.IntRange(0, 9).Draw(t, "snapshot") == 0 {
				raw, err := b.Snapshot()
				if err != nil {
					t.Fatal(err)
				}
				if b.State, err = Restore(raw); err != nil {
					t.Fatal(err)
				}
			}
			va, vb := canonical(a.State), canonical(b.State)
			if va != vb {
				t.Fatalf("step %d (%+v): views differ\n%s\n%s", step, c, va, vb)
			}
		}
	})
}

// canonical formats a state for comparison. It sorts maps and does not distinguish nil from empty.
func canonical(s *State) string {
	v := s.View()
	return fmt.Sprintf("%d %+v %+v %v %v %v %+v %v %+v %v", v.Index, v.Cluster, v.Members, v.Owners, v.Assignments, v.Versions, v.Jobs, v.ToPurge, s.catalog.Image(), v.Removed)
}

func drawCommand(t *rapid.T, v *View) Command {
	node := rapid.SampledFrom([]string{"n0", "n1", "n2"}).Draw(t, "node")
	switch rapid.IntRange(0, 11).Draw(t, "kind") {
	case 11:
		return Command{Batch: []Command{drawCommand(t, v), drawCommand(t, v), drawCommand(t, v)}}
	case 0:
		return Command{Register: &Registration{Node: node, Registration: catalog.Registration{
			Worker: rapid.SampledFrom([]string{"1", "2", "3"}).Draw(t, "instance"), Group: catalog.GroupKey{Model: "m"}, BlockSize: 16,
			Endpoint: "tcp://127.0.0.1:5", Rank: rapid.Uint32Range(0, 1).Draw(t, "rank")}}}
	case 1:
		return Command{Unregister: &Unregister{catalog.Unregistration{Worker: rapid.SampledFrom([]string{"1", "2", "3"}).Draw(t, "instance"), Model: "m"}}}
	case 2:
		if s := v.Catalog.Sources(); len(s) > 0 {
			return Command{Assign: &Assign{Source: s[0].ID, Node: node}}
		}
	case 3, 4:
		return Command{Begin: &Begin{Moves: []Move{{Partition: rapid.Uint32Range(0, 7).Draw(t, "partition"), To: node}}}}
	case 5, 6:
		if len(v.Jobs) > 0 {
			boots := map[string]uint64{}
			for _, m := range v.Members {
				boots[m.Name] = m.Boot
			}
			return Command{Report: &Report{Job: v.Jobs[0].ID, Node: node, Version: v.Versions[node], Boots: boots}}
		}
	case 7:
		return Command{Introduce: &Member{Name: node, ServerID: "id-" + node, Boot: rapid.Uint64Range(1, 4).Draw(t, "boot")}}
	case 9:
		return Command{Remove: &node}
	case 10:
		if len(v.Jobs) > 0 {
			return Command{Excuse: &Excuse{Job: v.Jobs[0].ID, Node: node}}
		}
	case 8:
		if w := v.Catalog.Workers(); len(w) > 0 {
			return Command{NewIncarnation: &NewIncarnation{Worker: w[0].Name, Rank: w[0].Ranks[0].Rank, Incarnation: w[0].Ranks[0].Incarnation}}
		}
	}
	return Command{Leave: &node}
}

// Assign with Over gives a source a new epoch on the same node, once for each epoch that it names. Without a
// matching Over, assigning a source to its current node changes nothing.
func TestReassignToSameNode(t *testing.T) {
	l := newLog("a")
	ok(t, l.register("1", "a"))
	source := l.View().Catalog.Sources()[0].ID
	first := l.View().Assignments[source].AssignmentEpoch
	ok(t, l.do(Command{Assign: &Assign{Source: source, Node: "a"}}))
	ok(t, l.do(Command{Assign: &Assign{Source: source, Node: "a", Over: first - 1}}))
	if got := l.View().Assignments[source].AssignmentEpoch; got != first {
		t.Fatalf("tenure %d without a reason, was %d", got, first)
	}
	ok(t, l.do(Command{Assign: &Assign{Source: source, Node: "a", Over: first}}))
	second := l.View().Assignments[source].AssignmentEpoch
	if second <= first || l.View().Versions["a"] != second {
		t.Fatalf("tenure %d after %d, version %d", second, first, l.View().Versions["a"])
	}
	ok(t, l.do(Command{Assign: &Assign{Source: source, Node: "a", Over: first}}))
	if got := l.View().Assignments[source].AssignmentEpoch; got != second {
		t.Fatalf("the same end of a tenure twice: %d after %d", got, second)
	}
	// With Lost set, the command does nothing if that incarnation has already ended.
	rank := l.View().Catalog.Sources()[0].Ranks[0]
	lost := catalog.Retired{Group: 1, Slot: rank.Slot, Incarnation: rank.Incarnation}
	ok(t, l.do(Command{NewIncarnation: &NewIncarnation{Worker: "1", Rank: rank.Rank, Incarnation: rank.Incarnation}}))
	ok(t, l.do(Command{Assign: &Assign{Source: source, Node: "a", Over: second, Lost: lost}}))
	if got := l.View().Assignments[source].AssignmentEpoch; got != second {
		t.Fatalf("begun again for a life that had ended: %d after %d", got, second)
	}
	rank = l.View().Catalog.Sources()[0].Ranks[0]
	lost = catalog.Retired{Group: 1, Slot: rank.Slot, Incarnation: rank.Incarnation}
	ok(t, l.do(Command{Assign: &Assign{Source: source, Node: "a", Over: second, Lost: lost}}))
	if got := l.View().Assignments[source].AssignmentEpoch; got <= second {
		t.Fatalf("not begun again for the life that goes on: %d", got)
	}
}

// The first assignment epoch of a source is no newer than its incarnations, so the ingest node continues them.
// A later assignment has a newer epoch, also after a snapshot was restored.
func TestFirstIngestNodeContinuesIncarnations(t *testing.T) {
	l := newLog("a", "b")
	ok(t, l.register("1", ""))
	source := l.View().Catalog.Sources()[0]
	ok(t, l.do(Command{Assign: &Assign{Source: source.ID, Node: "a"}}))
	if a := l.View().Assignments[source.ID]; a.AssignmentEpoch > source.Ranks[0].Incarnation || a.AssignmentEpoch == 0 {
		t.Fatalf("tenure %d, life %d", a.AssignmentEpoch, source.Ranks[0].Incarnation)
	}
	raw, err := l.Snapshot()
	if err != nil {
		t.Fatal(err)
	}
	if l.State, err = Restore(raw); err != nil {
		t.Fatal(err)
	}
	name := "a"
	ok(t, l.do(Command{Remove: &name}))
	ok(t, l.do(Command{Assign: &Assign{Source: source.ID, Node: "b"}}))
	if a := l.View().Assignments[source.ID]; a.AssignmentEpoch <= source.Ranks[0].Incarnation {
		t.Fatalf("tenure %d of the second reader, life %d", a.AssignmentEpoch, source.Ranks[0].Incarnation)
	}
}
