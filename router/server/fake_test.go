package server

import (
	"context"
	"encoding/binary"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/blockhash"
	"github.com/kvcluster/kvcluster/indexer/reference"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/shard"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// fakeCluster is an in-memory fake of Cluster: a catalog, and a map of the paths that each slot holds in each
// tier. It shares no code with an index.
type fakeCluster struct {
	mu       sync.Mutex // guards catalog, index, held, children, streams and live; tests set the rest between requests
	catalog  *catalog.Catalog
	index    uint64                       // simulated Raft index
	held     map[heldKey]indexer.TierMask // by path
	evicted  map[heldKey]bool
	children map[string]map[uint64]bool // group ID + path to the local hashes that follow
	streams  map[streamKey]*StreamStatus
	bigram   map[uint32]bool
	notReady string       // Readiness.Reason; "" = ready
	lacks    Completeness // returned by Completeness
	refuse   error        // the error of Marks
	members  []api.Member
	shards   api.Shards
	snapshot api.Snapshot
	removed  []string // "leave a", "remove b", "force b"
	member   error    // returned by Leave, Remove and Snapshot
	status   NodeStatus
	layout   shard.Layout
	// onMatch runs at the beginning of every match, with the lock held.
	onMatch func(*fakeCluster)
	dumpErr error
	block   chan struct{} // when set, Match receives from it twice: to show that it runs, and to go on
	// live counts searchers that were not closed.
	live int
	err  error // returned by Register
	// unapplied are committed registrations that the view lacks until CatchUp.
	unapplied []catalog.Registration
}

var (
	_ Cluster  = (*fakeCluster)(nil)
	_ Searcher = (*fakeSearcher)(nil)
)

type heldKey struct {
	group uint32
	slot  uint32
	path  string
}

func newFake() *fakeCluster {
	return &fakeCluster{
		catalog: catalog.New(), held: map[heldKey]indexer.TierMask{}, evicted: map[heldKey]bool{},
		children: map[string]map[uint64]bool{}, streams: map[streamKey]*StreamStatus{}, bigram: map[uint32]bool{},
		layout: shard.Layout{Partitions: 16}, shards: api.Shards{Partitions: []api.Partition{}, Changes: []api.Change{}},
	}
}

func (f *fakeCluster) View() *catalog.View {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.catalog.View()
}

func (f *fakeCluster) BetterOwners(uint32) []string { return nil }

func (f *fakeCluster) Layout() shard.Layout { return f.layout }

func (f *fakeCluster) Bigram(g uint32) bool { return f.bigram[g] }

func (f *fakeCluster) NewSearcher() Searcher {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.live++
	return &fakeSearcher{f: f}
}

func (f *fakeCluster) Register(_ context.Context, r catalog.Registration) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.err != nil {
		return f.err
	}
	f.index++
	return f.catalog.Register(f.index, r)
}

func (f *fakeCluster) CatchUp(ctx context.Context) (err error) {
	for _, r := range f.unapplied {
		err = errors.Join(err, f.Register(ctx, r))
	}
	f.unapplied = nil
	return err
}

func (f *fakeCluster) Unregister(_ context.Context, u catalog.Unregistration) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.index++
	retired, err := f.catalog.Unregister(f.index, u)
	for _, r := range retired {
		f.purge(r)
	}
	return err
}

func (f *fakeCluster) purge(r catalog.Retired) {
	for k := range f.held {
		if k.group == r.Group && k.slot == r.Slot {
			delete(f.held, k)
		}
	}
	f.index++
	f.catalog.Purged(f.index, r)
}

func (f *fakeCluster) Streams() (out []StreamStatus) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, w := range f.catalog.View().Workers() {
		for _, r := range w.Ranks {
			if s := f.streams[streamKey{w.Name, r.Rank}]; s != nil {
				out = append(out, *s)
			}
		}
	}
	return out
}

func (f *fakeCluster) PauseStream(_ context.Context, instance string, rank uint32) error {
	f.stream(instance, rank).State = StreamPaused
	return nil
}

func (f *fakeCluster) ResumeStream(_ context.Context, instance string, rank uint32) error {
	f.stream(instance, rank).State = StreamActive
	return nil
}

// stream returns the status of a rank for a test to change.
func (f *fakeCluster) stream(instance string, rank uint32) *StreamStatus {
	f.mu.Lock()
	defer f.mu.Unlock()
	k := streamKey{instance, rank}
	if f.streams[k] == nil {
		f.streams[k] = &StreamStatus{Instance: instance, Rank: rank, State: StreamActive, LastEvent: time.Second, Registered: time.Hour}
	}
	return f.streams[k]
}

func (f *fakeCluster) Ready() api.Readiness {
	return api.Readiness{Ready: f.notReady == "", Reason: f.notReady}
}

func (f *fakeCluster) Status() NodeStatus { return f.status }

func (f *fakeCluster) Members() []api.Member { return slices.Clone(f.members) }

func (f *fakeCluster) Shards(context.Context) api.Shards { return f.shards }

func (f *fakeCluster) Snapshot(context.Context) (api.Snapshot, error) { return f.snapshot, f.member }

func (f *fakeCluster) Leave(_ context.Context, name string) error {
	f.removed = append(f.removed, "leave "+name)
	return f.member
}

func (f *fakeCluster) Remove(_ context.Context, name string, force bool) error {
	verb := "remove "
	if force {
		verb = "force "
	}
	f.removed = append(f.removed, verb+name)
	return f.member
}

// The fake has no peers. Tests of these methods override them.

func (*fakeCluster) AppendBacklogs(dst []Backlog) []Backlog           { return dst }
func (*fakeCluster) Staleness() (Completeness, error)                 { return Completeness{}, nil }
func (*fakeCluster) DrainWorker(context.Context, catalog.Drain) error { return catalog.ErrConflict }
func (*fakeCluster) IngestTotals() (uint64, indexer.Histogram)        { return 0, indexer.Histogram{} }
func (*fakeCluster) Isolation() (reason, cause string)                { return "", "" }
func (*fakeCluster) CutLinks() []api.CutLink                          { return nil }
func (*fakeCluster) Keepers() (string, []string)                      { return "", []string{""} }
func (*fakeCluster) SendToKeeper(string, []byte)                      {}
func (*fakeCluster) RelayReport([]byte, bool)                         {}
func (*fakeCluster) CutOff() bool                                     { return false }
func (*fakeCluster) Replicas() int                                    { return 1 }
func (*fakeCluster) SetReplicas(context.Context, int) error           { return catalog.ErrConflict }

// DumpSlot visits every block as a separate extent.
func (f *fakeCluster) DumpSlot(_ context.Context, g indexer.GroupID, slot indexer.Slot, _ uint64, visit func(indexer.Extent) error) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	for k, tiers := range f.held {
		if k.group != uint32(g) || k.slot != uint32(slot) {
			continue
		}
		s := indexer.Extent{Tiers: tiers}
		locals := pathLocals(k.path)
		last := len(locals) - 1
		s.Locals, s.Engines = locals[last:], []uint64{engineHash(locals)}
		if s.Parent.Root = last == 0; last > 0 {
			s.Parent.Engine = engineHash(locals[:last])
		}
		if err := visit(s); err != nil {
			return err
		}
		if f.dumpErr != nil {
			return f.dumpErr
		}
	}
	return f.dumpErr
}

// engineHash returns the fake engine hash of a path's last block.
func engineHash(locals []uint64) uint64 {
	h := uint64(1) << 63
	for _, l := range locals {
		h = h*31 + l
	}
	return h
}

func pathKey(locals []uint64) string {
	var b []byte
	for _, l := range locals {
		b = binary.LittleEndian.AppendUint64(b, l)
	}
	return string(b)
}

func pathLocals(path string) (locals []uint64) {
	for b := []byte(path); len(b) > 0; b = b[8:] {
		locals = append(locals, binary.LittleEndian.Uint64(b))
	}
	return locals
}

// rank finds a registered rank.
func (f *fakeCluster) rank(instance string, rank uint32) (group *catalog.Group, slot uint32) {
	w, _ := f.catalog.View().Worker(instance)
	for _, r := range w.Ranks {
		if r.Rank == rank {
			return w.Group, r.Slot
		}
	}
	panic("no rank " + instance)
}

// hold stores the blocks locals[from:] of a path for a rank, in one tier.
func (f *fakeCluster) hold(instance string, rank uint32, tier indexer.Tier, from int, locals ...uint64) {
	f.mu.Lock()
	defer f.mu.Unlock()
	g, slot := f.rank(instance, rank)
	f.holdSlot(g.ID, slot, tier, from, locals)
}

func (f *fakeCluster) holdSlot(group, slot uint32, tier indexer.Tier, from int, locals []uint64) {
	for i := range locals {
		path := pathKey(locals[:i+1])
		parent := string(rune(group)) + pathKey(locals[:i])
		if f.children[parent] == nil {
			f.children[parent] = map[uint64]bool{}
		}
		f.children[parent][locals[i]] = true
		if i >= from {
			f.held[heldKey{group, slot, path}] |= tier.Mask()
		}
	}
}

// evict removes the last block of a path from a rank, in every tier.
func (f *fakeCluster) evict(instance string, rank uint32, locals ...uint64) {
	g, slot := f.rank(instance, rank)
	k := heldKey{g.ID, slot, pathKey(locals)}
	delete(f.held, k)
	f.evicted[k] = true
}

type fakeSearcher struct {
	f      *fakeCluster
	pin    uint64
	ctx    context.Context
	scorer indexer.Scorer
}

func (s *fakeSearcher) Begin(ctx context.Context) { s.ctx = ctx }

func (*fakeSearcher) OnWait(func()) {}

func (*fakeSearcher) ReadFrom(string) bool { return true }

// ScoreSets takes its pin before the first match.
func (s *fakeSearcher) ScoreSets(reads []indexer.Read, out []indexer.Sets) {
	pin := s.f.View().Index
	for i := range reads {
		s.scorer.ScoreSets(s, &reads[i], &out[i])
	}
	s.pin = pin
}

func (s *fakeSearcher) Pin() uint64 { return s.pin }

func (s *fakeSearcher) MatchSets(q indexer.Query, want indexer.Details, out *indexer.Sets) {
	f := s.f
	if f.block != nil {
		<-f.block
		<-f.block
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	s.pin = f.index
	if f.onMatch != nil {
		f.onMatch(f)
	}
	out.Reset()
	out.Details = want
	if len(q.Locals) == 0 {
		return
	}
	if want := f.layout.Partition(uint32(q.Group), q.Locals[0]); uint32(q.Partition) != want {
		panic("query in the wrong partition")
	}
	slots := map[uint32]bool{}
	for k := range f.held {
		if k.group == uint32(q.Group) {
			slots[k.slot] = true
		}
	}
	result := reference.Result{Details: want}
	states := make([]indexer.BlockState, len(q.Locals))
	for slot := range slots {
		for i := range states {
			states[i].Tiers = f.held[heldKey{uint32(q.Group), slot, pathKey(q.Locals[:i+1])}]
			if states[i].Tiers == 0 { // no figure continues beyond this block
				break
			}
		}
		result.AddSlot(q.Anchor, indexer.Slot(slot), states)
	}
	result.Collect(out)
}

func (s *fakeSearcher) Explain(q indexer.Query, slot indexer.Slot, dst []indexer.BlockState) []indexer.BlockState {
	f := s.f
	f.mu.Lock()
	defer f.mu.Unlock()
	s.pin = f.index
	for i := range q.Locals {
		path := pathKey(q.Locals[:i+1])
		k := heldKey{uint32(q.Group), uint32(slot), path}
		b := indexer.BlockState{Tiers: f.held[k], Evicted: f.evicted[k]}
		for other := range f.held {
			b.Known = b.Known || other.group == k.group && other.path == path
		}
		dst = append(dst, b)
	}
	return dst
}

func (s *fakeSearcher) AppendPath(dst []uint64, q indexer.SequenceQuery) []uint64 {
	f := s.f
	f.mu.Lock()
	defer f.mu.Unlock()
	var path []uint64
	var before uint64
next:
	for i, want := range q.Sequence {
		for l := range f.children[string(rune(q.Group))+pathKey(path)] {
			if blockhash.NextSequence(before, l, i == 0) == want {
				path, before = append(path, l), want
				continue next
			}
		}
		break
	}
	return append(dst, path...)
}

func (s *fakeSearcher) Marks() (indexer.Completeness, error) {
	if s.ctx == nil {
		panic("a request that was not begun")
	}
	s.ctx = nil
	lacks := s.f.lacks
	return indexer.Completeness{Partial: lacks.Partial, Stale: lacks.Stale, MapAge: lacks.MapAge}, s.f.refuse
}

func (s *fakeSearcher) AppendMissing(dst []string) []string { return append(dst, s.f.lacks.Missing...) }

func (s *fakeSearcher) Close() {
	s.f.mu.Lock()
	defer s.f.mu.Unlock()
	s.f.live--
}
