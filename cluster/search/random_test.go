package search

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvcluster/kvcluster/chaos/testtier"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

var randomRuns = testtier.Long.SizeFlag("search.runs", 4, 12, "random schedules of faults")

// faultRig is a rig that injects random faults and checks every response. The test goroutine owns its fields.
type faultRig struct {
	*rig
	rng       *rand.Rand
	boot      uint64                    // last boot ID issued
	startedAt map[string]time.Time      // start of each instance's current incarnation
	gone      map[string]gone           // unregistered instances
	names     int                       // number of instance names issued
	down      map[string]bool           // nodes that have restarted and are not resynced yet
	unknown   map[string]time.Time      // when the log will learn each restarted node's boot ID
	former    map[formerOwner]time.Time // when an owner was dropped; it may not know yet
	counts    struct{ current, partial, stale, holders int }
}

type gone struct {
	at   time.Time
	held map[int]uint32
}

type formerOwner struct {
	partition indexer.PartitionID
	name      string
}

// Under any faults, a response that is not stale never credits more than a worker holds. If it is not
// partial either, it omits nothing.
func TestRandomFaults(t *testing.T) {
	runs := randomRuns()
	var sum struct{ current, partial, stale, holders int }
	for seed := range uint64(runs) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := newFaultRig(t, seed)
				s.run(250)
				s.end()
				sum.current, sum.partial = sum.current+s.counts.current, sum.partial+s.counts.partial
				sum.stale, sum.holders = sum.stale+s.counts.stale, sum.holders+s.counts.holders
			})
		})
	}
	t.Logf("%+v", sum)
	if sum.current < 100*runs || sum.partial < 5*runs || sum.stale < 5*runs || sum.holders < 100*runs {
		t.Errorf("the schedules are one-sided: %+v", sum)
	}
}

func newFaultRig(t testing.TB, seed uint64) *faultRig {
	owners := [][]string{{"a", "b"}, {"b", "c"}, {"c", "d"}, {"d", "a"}}
	s := &faultRig{
		rig: newRig(t, nil, []string{"a", "b", "c", "d"}, owners...),
		rng: rand.New(rand.NewPCG(seed, 9)), boot: 100,
		startedAt: map[string]time.Time{}, gone: map[string]gone{}, down: map[string]bool{}, unknown: map[string]time.Time{}, former: map[formerOwner]time.Time{},
	}
	for range 4 {
		s.add()
	}
	return s
}

func (s *faultRig) run(steps int) {
	for range steps {
		s.step()
		time.Sleep(time.Duration(s.rng.IntN(800)) * time.Millisecond)
		for range 2 {
			s.checkRandomQuery()
		}
	}
}

func (s *faultRig) node() string { return []string{"a", "b", "c", "d"}[s.rng.IntN(4)] }

func (s *faultRig) randomWorker() string {
	names := slices.Sorted(maps.Keys(s.startedAt))
	return names[s.rng.IntN(len(names))]
}

func (s *faultRig) add() string {
	s.names++
	name := fmt.Sprint("i", s.names)
	s.register(name)
	s.startedAt[name] = time.Now()
	return name
}

func (s *faultRig) step() {
	node := s.node()
	switch s.rng.IntN(16) {
	case 0:
		if len(s.startedAt) < 8 {
			s.add()
		}
	case 1:
		if len(s.startedAt) > 1 { // removing the last instance would delete the group
			s.remove(s.randomWorker())
		}
	case 2, 3, 4, 5:
		s.hold(s.randomWorker(), s.rng.IntN(6), uint32(1+s.rng.IntN(testBlocks)))
	case 6:
		s.hold(s.randomWorker(), s.rng.IntN(6), 0)
	case 7:
		s.restartEngine(s.randomWorker())
	case 8:
		if !s.down[node] {
			s.lag(s.rng.IntN(2) == 0, node)
		}
	case 9:
		if !s.down[node] {
			s.isolate(s.rng.IntN(3) == 0, node)
		}
	case 10:
		if other := s.node(); s.rng.IntN(2) == 0 {
			s.net.CutMesh(node, other)
		} else {
			s.net.HealMesh(node, other)
			s.net.HealMesh(other, node)
		}
	case 11, 12:
		s.toggle(s.randomWorker(), indexer.PartitionID(s.rng.IntN(testParts)), node)
	case 13:
		s.crash(node)
	case 14:
		s.resyncNode(node)
	case 15:
		s.layout()
	}
	for name, at := range s.unknown {
		if time.Now().After(at) {
			delete(s.unknown, name)
			s.introduce(name, s.nodes[name].boot)
		}
	}
	s.purge()
}

// receivers returns the nodes that get a partition's frames: its owners and recent former owners.
func (s *faultRig) receivers(p indexer.PartitionID) []*rigNode {
	var out []*rigNode
	for name, n := range s.nodes {
		at, was := s.former[formerOwner{p, name}]
		if slices.Contains(s.state.View().Receivers(uint32(p)), name) || was && time.Since(at) < 7*time.Second {
			out = append(out, n)
		}
	}
	return out
}

// hold makes a slot hold the first depth blocks of a path in all its in-sync replicas.
func (s *faultRig) hold(worker string, n int, depth uint32) {
	g, slot := s.slot(worker)
	p := s.partition(g, n)
	s.held[heldKey{worker, n}] = depth
	for _, node := range s.receivers(p) {
		if !node.outOfSync[replicaKey{p, slot}] {
			s.set(node, g, p, slot, n, depth)
		}
	}
}

func (s *faultRig) set(node *rigNode, g indexer.GroupID, p indexer.PartitionID, slot indexer.Slot, n int, depth uint32) {
	var b indexer.FrameBuilder
	b.Reset(indexer.Header{Group: g, Partition: p, Slot: slot, Incarnation: 1, AssignmentEpoch: 1, Sequence: 1})
	b.Clear(indexer.AllTiers)
	for m := range 6 { // other paths of the partition stay
		if d := s.held[heldKey{s.nameOf(g, slot), m}]; s.partition(g, m) == p && (d > 0 && m != n || m == n && depth > 0) {
			if m == n {
				d = depth
			}
			locals, engines := b.Store(indexer.Device, indexer.Run(m), 0, indexer.Parent{}, int(d))
			copy(locals, path(m))
			for i := range engines {
				engines[i] = locals[i] ^ 1
			}
		}
	}
	w := node.index.NewWriter()
	defer w.Close()
	if err := w.Write(b.Frame()); err != nil {
		s.t.Fatal(err)
	}
}

func (s *faultRig) nameOf(g indexer.GroupID, slot indexer.Slot) string {
	group, ok := s.state.View().Catalog.GroupByID(uint32(g))
	if !ok {
		return ""
	}
	h, _ := group.Holder(uint32(slot))
	return h.Worker
}

// toggle takes a replica out of sync, so that it misses later writes, or resyncs it if it is out of sync.
func (s *faultRig) toggle(worker string, p indexer.PartitionID, name string) {
	node := s.nodes[name]
	if node == nil {
		return
	}
	g, slot := s.slot(worker)
	k := replicaKey{p, slot}
	s.mu.Lock()
	outOfSync := node.outOfSync[k]
	s.mu.Unlock()
	if outOfSync {
		s.set(node, g, p, slot, -1, 0)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	node.toggle(k, !outOfSync)
}

// remove unregisters an instance.
func (s *faultRig) remove(worker string) {
	held := map[int]uint32{}
	for n := range 6 {
		held[n] = s.held[heldKey{worker, n}]
		delete(s.held, heldKey{worker, n})
	}
	s.gone[worker] = gone{time.Now(), held}
	delete(s.startedAt, worker)
	s.apply(state.Command{Unregister: &state.Unregister{Unregistration: catalog.Unregistration{Worker: worker, Model: "m"}}})
}

// restartEngine begins a new incarnation, and first clears the old slot in all in-sync replicas.
func (s *faultRig) restartEngine(worker string) {
	g, slot := s.slot(worker)
	w, _ := s.state.View().Catalog.Worker(worker)
	for p := range indexer.PartitionID(testParts) {
		for n := range 6 {
			delete(s.held, heldKey{worker, n})
		}
		for _, node := range s.receivers(p) {
			if !node.outOfSync[replicaKey{p, slot}] {
				s.set(node, g, p, slot, -1, 0)
			}
		}
	}
	s.startedAt[worker] = time.Now() // nodes that lag may omit the new incarnation's blocks
	s.apply(state.Command{NewIncarnation: &state.NewIncarnation{Worker: worker, Rank: 0, Incarnation: w.Ranks[0].Incarnation}})
}

// purge makes each node purge the retired slots in its view.
func (s *faultRig) purge() {
	for name, n := range s.nodes {
		for _, r := range n.view.Load().ToPurge[name] {
			if n.purged[r] { // a lagging node's view still lists slots that it has purged
				continue
			}
			n.purged[r] = true
			if err := n.index.Purge(s.t.Context(), indexer.GroupID(r.Group), indexer.Slot(r.Slot)); err != nil {
				s.t.Error(err)
			}
			s.mu.Lock()
			maps.DeleteFunc(n.outOfSync, func(k replicaKey, _ bool) bool { return k.slot == indexer.Slot(r.Slot) })
			s.mu.Unlock()
			if slices.Contains(s.state.View().ToPurge[name], r) {
				s.apply(state.Command{Purged: &state.Purged{Member: name, Slot: r}})
			}
		}
	}
}

// crash replaces a node with an empty process. The log learns its boot ID immediately or after a delay.
func (s *faultRig) crash(name string) {
	if len(s.down) > 0 || s.nodes[name] == nil {
		return
	}
	s.kill(name)
	s.down[name] = true
	s.boot++
	boot := s.boot
	if s.rng.IntN(2) == 0 {
		s.introduce(name, boot)
		s.start(name, boot)
	} else {
		s.start(name, boot)
		s.unknown[name] = time.Now().Add(time.Duration(s.rng.IntN(3000)) * time.Millisecond)
	}
}

// resyncNode makes a restarted node a ready owner again.
func (s *faultRig) resyncNode(name string) {
	n := s.nodes[name]
	v := s.state.View()
	m, ok := v.Member(name)
	if !ok || !s.down[name] || m.Boot != n.boot {
		return
	}
	delete(s.down, name)
	s.lag(false, name)
	for p := range uint32(testParts) {
		if slices.ContainsFunc(v.Owners[p], func(o state.Owner) bool { return o.Name == name && o.Boot != n.boot }) {
			s.resyncPartition(n, indexer.PartitionID(p))
			s.move(p, name, "")
		}
	}
}

func (s *faultRig) resyncPartition(n *rigNode, p indexer.PartitionID) {
	for worker := range s.startedAt {
		g, slot := s.slot(worker)
		s.set(n, g, p, slot, -1, 0)
		s.mu.Lock()
		delete(n.outOfSync, replicaKey{p, slot})
		s.mu.Unlock()
	}
}

// layout moves a partition from one owner to another node.
func (s *faultRig) layout() {
	p := uint32(s.rng.IntN(testParts))
	v := s.state.View()
	to, drop := s.node(), v.Owners[p][s.rng.IntN(len(v.Owners[p]))].Name
	if s.down[to] || slices.ContainsFunc(v.Owners[p], func(o state.Owner) bool { return o.Name == to }) {
		return
	}
	delete(s.former, formerOwner{indexer.PartitionID(p), to})
	s.resyncPartition(s.nodes[to], indexer.PartitionID(p))
	s.move(p, to, drop)
	s.former[formerOwner{indexer.PartitionID(p), drop}] = time.Now()
}

// checkRandomQuery queries a random node for a random path and checks the response.
func (s *faultRig) checkRandomQuery() {
	name, n := s.node(), s.rng.IntN(6)
	start := time.Now()
	got := s.query(name, n)
	const slack = 5*time.Second + 200*time.Millisecond // TServe plus the duration of a query
	s.counts.holders += len(got.depth)
	switch {
	case got.Stale:
		s.counts.stale++
		return
	case got.Partial:
		s.counts.partial++
	default:
		s.counts.current++
	}
	for worker, depth := range got.depth {
		held := s.held[heldKey{worker, n}]
		if g, ok := s.gone[worker]; ok {
			if held = g.held[n]; start.Sub(g.at) > slack {
				s.fail("%s credits %s, which is gone since %v", name, worker, start.Sub(g.at))
			}
		}
		if depth > held {
			s.fail("%s credits %s with %d blocks of path %d, it holds %d", name, worker, depth, n, held)
		}
	}
	for worker, born := range s.startedAt {
		if held := s.held[heldKey{worker, n}]; !got.Partial && start.Sub(born) > slack && got.depth[worker] != held {
			s.fail("%s credits %s with %d blocks of path %d and says that it is all, it holds %d", name, worker, got.depth[worker], n, held)
		}
	}
}
