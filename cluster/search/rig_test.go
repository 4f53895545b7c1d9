package search

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/goleak"

	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/blockhash"
	"github.com/kvcluster/kvcluster/indexer/reference"
	"github.com/kvcluster/kvcluster/shard"
	"github.com/kvcluster/kvcluster/shard/catalog"
	"github.com/kvcluster/kvcluster/transport/link"
	"github.com/kvcluster/kvcluster/transport/transporttest"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

const (
	testParts  = 4
	testBlocks = 8 // length of each test path
)

var testGroup = catalog.GroupKey{Model: "m", RoutingGroup: "default"}

// rig is a cluster of Search nodes that share a log written by the test. Each node has its own view,
// reference index and link hub. It runs in a synctest bubble.
type rig struct {
	t      testing.TB
	net    *transporttest.Network
	layout shard.Layout
	tune   func(*Config)
	mu     sync.Mutex // guards state, index and nodes
	state  *state.State
	index  uint64 // last log index
	nodes  map[string]*rigNode
	held   map[heldKey]uint32 // expected device-tier depth, by instance and path
	bad    []string           // failed checks, reported by end
}

type heldKey struct {
	worker string
	path   int
}

// newRig starts a cluster. owners lists the owners of each partition.
func newRig(t testing.TB, tune func(*Config), names []string, owners ...[]string) *rig {
	r := &rig{
		t: t, net: transporttest.NewNetwork(transporttest.NetworkConfig{}), layout: shard.Layout{Partitions: testParts}, tune: tune,
		state: state.New(), nodes: map[string]*rigNode{}, held: map[heldKey]uint32{},
	}
	r.apply(state.Command{Bootstrap: &state.BootstrapConfig{ClusterID: "test", Partitions: testParts, Replicas: 2}, Protocol: state.LatestProtocol})
	for i, name := range names {
		r.introduce(name, uint64(i+1))
	}
	for p, list := range owners {
		for _, name := range list {
			r.move(uint32(p), name, "")
		}
	}
	for i, name := range names {
		r.start(name, uint64(i+1))
	}
	time.Sleep(time.Second) // wait for link sessions and leases
	return r
}

func (r *rig) introduce(name string, boot uint64) {
	r.apply(state.Command{Introduce: &state.Member{Name: name, ServerID: "id-" + name, Boot: boot}})
	for _, w := range r.state.View().Catalog.Workers() { // in this rig, reassigned ranks catch up immediately
		for _, k := range w.Ranks {
			if k.CatchingUp {
				r.markCaughtUp(w.Name, k.Incarnation)
			}
		}
	}
}

// move changes a partition's owners, and commits the change by reporting for all ingest nodes.
func (r *rig) move(p uint32, to, drop string) {
	r.moveAll(state.Move{Partition: p, To: to, Drop: drop})
}

func (r *rig) moveAll(moves ...state.Move) {
	job := r.apply(state.Command{Begin: &state.Begin{Moves: moves}}).Job
	for {
		v := r.state.View()
		i := slices.IndexFunc(v.Jobs, func(j state.Job) bool { return j.ID == job })
		if i < 0 {
			return
		}
		for node := range v.Jobs[i].Waiting {
			r.apply(state.Command{Report: &state.Report{Job: job, Node: node, Version: v.Versions[node], Boots: v.Jobs[i].Boots}})
			break
		}
	}
}

func (r *rig) start(name string, boot uint64) *rigNode {
	n := &rigNode{
		r: r, name: name, boot: boot, index: &pausingIndex{Index: reference.New(reference.Config{})},
		dead: map[string]bool{}, outOfSync: map[replicaKey]bool{}, changed: map[replicaKey]uint64{}, purged: map[catalog.Retired]bool{},
	}
	n.view.Store(r.state.View())
	quiet := slog.New(slog.DiscardHandler)
	hub, err := link.New(link.Config{Name: name, Cluster: "test", Boot: boot, Bind: "mem://" + name, Logger: quiet}, r.net, nopLinkHandler{})
	if err != nil {
		r.t.Fatal(err)
	}
	n.hub = hub
	cfg := Config{Name: name, Boot: boot}
	if r.tune != nil {
		r.tune(&cfg)
	}
	n.s, err = New(cfg, Deps{
		View: n.view.Load, Index: n.index, Owner: n,
		Ask: hub.Ask, AskBatched: hub.AskBatched, Flush: hub.FlushCalls,
		Handle: func(method string, fn func(context.Context, string, []byte) ([]byte, error)) {
			hub.Handle(method, func(ctx context.Context, peer string, req []byte) ([]byte, error) {
				n.served.Add(1)
				return fn(ctx, peer, req)
			})
		},
		HandleQuickly: func(method string, fn func(string, []byte) ([]byte, bool)) {
			hub.HandleQuickly(method, func(peer string, req []byte) ([]byte, bool) {
				if n.index.hold.Load()+n.index.pause.Load() > 0 { // the non-blocking handler must not sleep
					return nil, false
				}
				response, ok := fn(peer, req)
				if ok {
					n.served.Add(1)
				}
				return response, ok
			})
		},
		Alive:     func(peer string) bool { r.mu.Lock(); defer r.mu.Unlock(); return !n.dead[peer] },
		Lag:       func() time.Duration { return time.Duration(n.frameLag.Load()) },
		CaughtUp:  func() time.Time { r.mu.Lock(); defer r.mu.Unlock(); return n.caughtUp },
		ReadIndex: n.readIndex, WaitApplied: n.waitApplied, Peek: n.peek,
	})
	if err != nil {
		r.t.Fatal(err)
	}
	peers := map[string]string{}
	for _, other := range []string{"a", "b", "c", "d", "e", "f"} {
		peers[other] = "mem://" + other
	}
	if err := hub.SetPeers(peers); err != nil {
		r.t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	n.stop = cancel
	n.done.Go(func() {
		if err := hub.Run(ctx); err != nil {
			r.t.Error(err)
		}
	})
	n.done.Go(func() {
		if err := n.s.Run(ctx); err != nil {
			r.t.Error(err)
		}
	})
	r.mu.Lock()
	r.nodes[name] = n
	r.mu.Unlock()
	return n
}

// kill stops a node without updating the log, as in a crash.
func (r *rig) kill(name string) {
	n := r.nodes[name]
	n.stop()
	n.done.Wait()
	n.s.Close()
	r.mu.Lock()
	delete(r.nodes, name)
	r.mu.Unlock()
}

// end stops all nodes and reports the failed checks.
func (r *rig) end() {
	for _, name := range slices.Collect(maps.Keys(r.nodes)) {
		r.kill(name)
	}
	for _, b := range r.bad {
		r.t.Error("violation:", b)
	}
}

// apply applies a command and publishes the view to every node that does not lag.
func (r *rig) apply(c state.Command) state.Result {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.index++
	res := r.state.Apply(r.index, c)
	if err := res.Err(); err != nil {
		r.t.Errorf("entry %d: %v", r.index, err)
	}
	r.showLocked()
	return res
}

func (r *rig) showLocked() {
	v := r.state.View()
	for _, n := range r.nodes {
		if !n.lagging {
			n.view.Store(v)
			n.s.NoteView(v)
		}
	}
}

// lag sets whether nodes stop receiving views. Nodes that stop lagging catch up immediately.
func (r *rig) lag(on bool, names ...string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, name := range names {
		r.nodes[name].lagging = on
	}
	r.showLocked()
}

func (r *rig) isolate(on bool, names ...string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, name := range names {
		r.nodes[name].isolated = on
	}
}

// setOutOfSync sets whether an instance's replica of a path's partition is out of sync on the named nodes.
func (r *rig) setOutOfSync(on bool, worker string, path int, names ...string) {
	g, slot := r.slot(worker)
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, name := range names {
		k := replicaKey{r.partition(g, path), slot}
		r.nodes[name].toggle(k, on)
	}
}

// register adds an instance with one rank.
func (r *rig) register(worker string) {
	r.apply(state.Command{Register: &state.Registration{Registration: catalog.Registration{
		Worker: worker, Group: testGroup, BlockSize: 16, Endpoint: "tcp://" + worker + ":1",
	}, Node: "a"}})
}

func (r *rig) slot(worker string) (indexer.GroupID, indexer.Slot) {
	r.mu.Lock()
	defer r.mu.Unlock()
	w, ok := r.state.View().Catalog.Worker(worker)
	if !ok {
		r.t.Fatalf("no instance %s", worker)
	}
	return indexer.GroupID(w.Group.ID), indexer.Slot(w.Ranks[0].Slot)
}

// incarnation returns an instance's current incarnation.
func (r *rig) incarnation(worker string) uint64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	w, _ := r.state.View().Catalog.Worker(worker)
	return w.Ranks[0].Incarnation
}

// path returns the n-th test path. Different paths share no blocks.
func path(n int) []uint64 {
	out := make([]uint64, testBlocks)
	for i := range out {
		out[i] = uint64(n+1)*1_000_003*uint64(i+1) ^ 0x9e3779b97f4a7c15*uint64(n+7)
	}
	return out
}

func (r *rig) partition(g indexer.GroupID, n int) indexer.PartitionID {
	return indexer.PartitionID(r.layout.Partition(uint32(g), path(n)[0]))
}

// pathIn returns a path that lies in a partition.
func (r *rig) pathIn(p indexer.PartitionID, nth int) int {
	for n := range 1000 {
		if r.partition(1, n) == p {
			if nth--; nth < 0 {
				return n
			}
		}
	}
	panic("no path in partition")
}

// store writes the first depth blocks of a path for an instance, in the given tiers, at every owner.
func (r *rig) store(worker string, n, depth int, tiers ...indexer.Tier) {
	g, slot := r.slot(worker)
	p := r.partition(g, n)
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, o := range r.state.View().Receivers(uint32(p)) {
		if node := r.nodes[o]; node != nil {
			node.write(g, p, slot, n, depth, tiers...)
		}
	}
	if len(tiers) == 0 || tiers[0] == indexer.Device {
		r.held[heldKey{worker, n}] = uint32(depth)
	}
}

// queryResult is the outcome of a query, keyed by instance.
type queryResult struct {
	depth map[string]uint32
	tiers map[string]reference.TierRow
	indexer.Completeness
	err  error
	took time.Duration
}

// query matches a path on a node and resolves the slots to instances, as the router does.
func (r *rig) query(node string, n int) queryResult {
	r.mu.Lock()
	at := r.nodes[node]
	r.mu.Unlock()
	x := at.s.NewSearcher()
	defer x.Close()
	return r.queryWith(x, at, n)
}

func (r *rig) queryWith(x *Searcher, at *rigNode, n int) (out queryResult) {
	start := time.Now()
	x.Begin(r.t.Context())
	scores := x.rows(indexer.Read{Query: r.pathQuery(n)})
	pin := x.Pin()
	view := at.view.Load()
	out.Completeness, out.err = x.Completeness()
	out.took = time.Since(start)
	out.depth, out.tiers = map[string]uint32{}, map[string]reference.TierRow{}
	g, ok := view.Catalog.GroupByID(1)
	if !ok {
		return out
	}
	for _, row := range scores.Rows {
		if h, live := g.Holder(uint32(row.Slot)); live && h.Incarnation <= pin {
			if _, twice := out.depth[h.Worker]; twice {
				r.t.Errorf("instance %s is there twice", h.Worker)
			}
			out.depth[h.Worker] = row.Depth
		}
	}
	for _, row := range scores.Tiers {
		if h, live := g.Holder(uint32(row.Slot)); live && h.Incarnation <= pin {
			out.tiers[h.Worker] = row
		}
	}
	return out
}

// rows runs one read, and returns a row for each slot.
func (x *Searcher) rows(read indexer.Read) reference.Result {
	sets := make([]indexer.Sets, 1)
	x.ScoreSets([]indexer.Read{read}, sets)
	return reference.Expand(&sets[0])
}

// prefixes returns the longest prefix of each slot that holds the beginning of a path, in any mix of tiers.
func (x *Searcher) prefixes(q indexer.Query) map[indexer.Slot]indexer.Prefix {
	result := x.rows(indexer.Read{Query: q, Details: indexer.MixedPrefixes})
	prefixes := map[indexer.Slot]indexer.Prefix{}
	for _, row := range result.Rows {
		prefixes[row.Slot] = indexer.Prefix{Length: row.Depth, Device: row.Depth}
	}
	for _, row := range result.Mixed {
		prefixes[row.Slot] = row.Prefix
	}
	return prefixes
}

func (r *rig) pathQuery(n int) indexer.Query {
	return indexer.Query{Group: 1, Partition: r.partition(1, n), Locals: path(n)}
}

// want returns the expected depth of each instance for a path.
func (r *rig) want(n int) map[string]uint32 {
	out := map[string]uint32{}
	for k, d := range r.held {
		if k.path == n {
			out[k.worker] = d
		}
	}
	return out
}

// check requires a complete, current result that equals the expected depths.
func (r *rig) check(where string, n int, got queryResult) {
	r.t.Helper()
	if got.err != nil || got.Partial || got.Stale || !maps.Equal(got.depth, r.want(n)) {
		r.fail("%s: %v %+v %v, want %v", where, got.depth, got.Completeness, got.err, r.want(n))
	}
}

func (r *rig) fail(format string, args ...any) {
	r.t.Helper()
	r.bad = append(r.bad, fmt.Sprintf(format, args...))
}

// inBubble runs a scenario in a synctest bubble and reports its failed checks.
func inBubble(t *testing.T, scenario func(t *testing.T) *rig) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		r := scenario(t)
		r.end()
	})
}

// newThreeNodeRig starts nodes a and b, which own every partition, and c, which owns none.
func newThreeNodeRig(t testing.TB, tune func(*Config)) *rig {
	both := []string{"a", "b"}
	r := newRig(t, tune, []string{"a", "b", "c"}, both, both, both, both)
	for i := range 3 {
		r.register(fmt.Sprint(i))
	}
	for n := range 6 {
		r.store("0", n, testBlocks)
		r.store("1", n, 3)
	}
	return r
}

// sequence returns the sequence hashes of a path.
func sequence(n int) []uint64 {
	var out []uint64
	var before uint64
	for i, l := range path(n) {
		before = blockhash.NextSequence(before, l, i == 0)
		out = append(out, before)
	}
	return out
}
