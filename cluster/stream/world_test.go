package stream

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"hash/fnv"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/blockhash"
	"github.com/kvcluster/kvcluster/indexer/event"
	"github.com/kvcluster/kvcluster/indexer/event/encode"
	"github.com/kvcluster/kvcluster/indexer/reference"
	"github.com/kvcluster/kvcluster/indexer/sink"
	"github.com/kvcluster/kvcluster/shard"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

const testBlock = 4 // tokens per block in these tests

// world is the environment of a Manager under test: a catalog behind a delayed Log, a reference index and
// scripted engines. It runs in a synctest bubble.
type world struct {
	t     *testing.T
	net   *scriptNet
	m     *Manager
	index *reference.Index
	model string

	// mu guards the fields below. Tests also use them without it while everything else is idle; see wait.
	mu      sync.Mutex
	catalog *catalog.Catalog
	at      uint64        // index of the latest command
	delay   time.Duration // latency of every command
	refuse  error         // if set, every command fails with it
	// refuseRank, if set, can fail the NewIncarnation commands of single ranks.
	refuseRank      func(rank uint32) error
	away            bool              // the sources are assigned to another node
	epoch           uint64            // the assignment epoch of all sources; 0 = each one's ID
	handover        Handover          // the one in progress
	renewals        int               // NewIncarnation commands that began an incarnation
	renewalRequests int               // NewIncarnation commands that reached the log, including refused ranks
	purged          []catalog.Retired // committed Purged commands
	caughtUp        []uint64          // incarnations of the committed CaughtUp commands
	faults          []string          // invalid frames, reported when the test ends
}

// currentProtocol completes the dependencies for a cluster at the latest protocol, whose catalog ignores traits.
func currentProtocol(d Deps) Deps {
	d.Bigram = func(indexer.GroupID) {}
	d.Traits = func(indexer.GroupID, catalog.Traits) {}
	return d
}

type option func(*Config, *Deps)

// run runs a test in a new world.
func run(t *testing.T, opts []option, test func(w *world)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		w := &world{t: t, net: newScriptNet(), catalog: catalog.New(), model: "m", delay: 20 * time.Millisecond}
		w.index = reference.New(reference.Config{OnFault: func(h indexer.Header, err error) {
			w.faults = append(w.faults, fmt.Sprintf("slot %d sequence %d: %v", h.Slot, h.Sequence, err))
		}})
		cfg := Config{Layout: shard.Layout{Partitions: 8}}
		deps := currentProtocol(Deps{Network: w.net, Log: w, NewWriter: func() sink.Writer { return sink.Local{Writer: w.index.NewWriter()} }})
		for _, o := range opts {
			o(&cfg, &deps)
		}
		m, err := New(cfg, deps)
		if err != nil {
			t.Fatal(err)
		}
		w.m = m
		ctx, cancel := context.WithCancel(t.Context())
		done := make(chan error, 1)
		go func() { done <- m.Run(ctx) }()
		test(w)
		synctest.Wait()
		cancel()
		if err := <-done; err != nil {
			t.Errorf("Run: %v", err)
		}
		if reserved, used := m.Memory(); reserved > 0 {
			t.Errorf("%d bytes are left of the translators' memory, %d in use", reserved, used)
		}
		if used := m.orphans.Used(); used != 0 {
			t.Errorf("%d bytes are still charged to orphans", used)
		}
		for _, f := range w.faults {
			t.Errorf("the index refused a frame: %s", f)
		}
		time.Sleep(time.Minute) // let pending timers and commands finish
	})
}

func (w *world) command(what func(index uint64) error, done func(error)) {
	go func() {
		w.mu.Lock()
		delay := w.delay
		w.mu.Unlock()
		time.Sleep(delay)
		done(w.commit(what))
	}()
}

// commit applies a command to the catalog and passes the new view to the manager.
func (w *world) commit(what func(index uint64) error) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.refuse != nil {
		return w.refuse
	}
	w.at++
	err := what(w.at)
	w.follow()
	return err
}

// follow passes the catalog and the assignments to the manager, as Follow does. The caller holds w.mu.
func (w *world) follow() {
	view := w.catalog.View()
	var ids []uint64
	for _, v := range []*catalog.View{cmp.Or(w.m.view(), view), view} {
		for _, s := range v.Sources() {
			ids = append(ids, s.ID)
		}
	}
	slices.Sort(ids)
	w.m.reconcile(view, slices.Compact(ids), func(id uint64) (Handover, bool) {
		spec, ok := view.Source(id)
		h := Handover{Source: spec, AssignmentEpoch: cmp.Or(w.epoch, id)}
		if id == w.handover.Source.ID {
			h.Handover = w.handover.Handover
			h.Incoming = w.handover.Incoming
		}
		return h, ok && !w.away
	})
}

func (w *world) locals(path string) []uint64 {
	return blockhash.AppendTokens(nil, tokens(path), testBlock, blockhash.Seed)
}

// partition returns the partition of a path's chain.
func (w *world) partition(path string) indexer.PartitionID {
	return indexer.PartitionID(shard.Layout{Partitions: 8}.Partition(1, w.locals(path)[0]))
}

func (w *world) NewIncarnation(worker string, rank uint32, incarnation, _ uint64, done func(error)) {
	w.command(func(at uint64) error {
		w.renewalRequests++
		if w.refuseRank != nil {
			if err := w.refuseRank(rank); err != nil {
				return err
			}
		}
		r, err := w.catalog.NewIncarnation(at, worker, rank, incarnation)
		if r.Incarnation != 0 {
			w.renewals++
		}
		return err
	}, done)
}

func (w *world) CaughtUp(worker string, rank uint32, incarnation, _ uint64, done func(error)) {
	w.command(func(at uint64) error {
		w.caughtUp = append(w.caughtUp, incarnation)
		return w.catalog.CaughtUp(at, worker, rank, incarnation)
	}, done)
}

func (w *world) SetCondition(worker string, rank uint32, incarnation, _ uint64, c catalog.Condition, done func(error)) {
	w.command(func(at uint64) error { return w.catalog.SetCondition(at, worker, rank, incarnation, c) }, done)
}

func (w *world) SetDoubts(c state.SetDoubts, done func(error)) {
	w.command(func(at uint64) error { return w.catalog.SetDoubts(at, c.Worker, c.Rank, c.Incarnation, c.Doubts) }, done)
}

// AdvanceHandover fails, because only a handoverLog offers handovers.
func (w *world) AdvanceHandover(step state.AdvanceHandover, _ func(error)) {
	w.t.Errorf("unexpected step of a handover: %+v", step)
}

func (w *world) Discover(source uint64, rank uint32, done func(error)) {
	w.command(func(at uint64) error { return w.catalog.Discover(at, source, rank) }, done)
}

func (w *world) Purged(r catalog.Retired, done func(error)) {
	w.command(func(at uint64) error {
		if err := w.index.Purge(context.Background(), indexer.GroupID(r.Group), indexer.Slot(r.Slot)); err != nil {
			return err
		}
		w.purged = append(w.purged, r)
		w.catalog.Purged(at, r)
		return nil
	}, done)
}

// engine returns an engine that listens on its own endpoint.
func (w *world) engine(name string, replay bool) *mockEngine {
	e := &mockEngine{net: w.net, endpoint: "tcp://" + name + ":5557"}
	if replay {
		e.replay = "tcp://" + name + ":5558"
		w.net.replays[e.replay] = e
	}
	w.net.engines[e.endpoint] = e
	return e
}

// register registers ranks of a worker for an engine and lets it connect.
func (w *world) register(worker string, e *mockEngine, ranks ...uint32) {
	w.t.Helper()
	if len(ranks) == 0 {
		ranks = []uint32{0}
	}
	for _, r := range ranks {
		w.registerAs(catalog.Registration{Worker: worker, Rank: r, Endpoint: e.endpoint, ReplayEndpoint: e.replay, Topic: e.topic})
	}
}

func (w *world) registerAs(r catalog.Registration) {
	w.t.Helper()
	r.Group = catalog.GroupKey{Model: w.model, RoutingGroup: "default"}
	if r.BlockSize == 0 {
		r.BlockSize = testBlock
	}
	if err := w.commit(func(at uint64) error { return w.catalog.Register(at, r) }); err != nil {
		w.t.Fatal(err)
	}
	synctest.Wait()
}

func (w *world) unregister(worker string, rank *uint32) {
	w.t.Helper()
	group := "default"
	err := w.commit(func(at uint64) error {
		_, err := w.catalog.Unregister(at, catalog.Unregistration{Worker: worker, Model: w.model, Group: &group, Rank: rank})
		return err
	})
	if err != nil {
		w.t.Fatal(err)
	}
	synctest.Wait()
}

// syncWith locks and unlocks mu, which orders the caller after earlier holders for the race detector.
func syncWith(mu sync.Locker) {
	mu.Lock()
	defer mu.Unlock()
}

// settle waits long enough for pending log commands and short timeouts.
func (w *world) settle() { w.wait(time.Second) }

func (w *world) wait(d time.Duration) {
	// These locks show the race detector that the test's writes precede the goroutines that run while it sleeps.
	syncWith(&w.net.mu)
	syncWith(&w.mu)
	time.Sleep(d)
	synctest.Wait()
}

// scores returns the device scores of a prompt by holder.
func (w *world) scores(tokens []uint32, lora, salt string) map[catalog.Holder]int {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.scoresIn(w.catalog.View(), tokens, lora, salt)
}

func (w *world) scoresIn(v *catalog.View, tokens []uint32, lora, salt string) map[catalog.Holder]int {
	out := map[catalog.Holder]int{}
	g, ok := v.Group(catalog.GroupKey{Model: w.model, RoutingGroup: "default"})
	if !ok {
		return out
	}
	locals := blockhash.AppendTokens(nil, tokens, int(g.BlockSize), blockhash.NamespaceSeed(lora, salt))
	if len(locals) == 0 {
		return out
	}
	r := w.index.NewReader()
	defer r.Close()
	var s reference.Scores
	reference.Match(r, indexer.Query{
		Group: indexer.GroupID(g.ID), Locals: locals,
		Partition: indexer.PartitionID(shard.Layout{Partitions: 8}.Partition(g.ID, locals[0])),
	}, &s)
	for _, row := range s.Rows {
		if h, ok := g.Holder(uint32(row.Slot)); ok {
			out[catalog.Holder{Worker: h.Worker, Rank: h.Rank}] = int(row.Depth)
		}
	}
	return out
}

// tier returns the score of w1 for a path, counting all tiers down to t.
func (w *world) tier(path string, t indexer.Tier) int {
	w.mu.Lock()
	defer w.mu.Unlock()
	g, _ := w.catalog.View().Group(catalog.GroupKey{Model: w.model, RoutingGroup: "default"})
	locals := blockhash.AppendTokens(nil, tokens(path), testBlock, blockhash.Seed)
	r := w.index.NewReader()
	defer r.Close()
	var s reference.Scores
	reference.Match(r, indexer.Query{
		Group: indexer.GroupID(g.ID), Locals: locals,
		Partition: indexer.PartitionID(shard.Layout{Partitions: 8}.Partition(g.ID, locals[0])),
	}, &s)
	for _, row := range s.Tiers {
		if h, ok := g.Holder(uint32(row.Slot)); ok && h.Worker == "w1" {
			return int(row.Depth[t])
		}
	}
	for _, row := range s.Rows {
		if h, ok := g.Holder(uint32(row.Slot)); ok && h.Worker == "w1" {
			return int(row.Depth)
		}
	}
	return 0
}

// score returns the device score of a path. holder may give a worker (default "w1") and a rank (default 0).
func (w *world) score(path string, holder ...any) int {
	h := catalog.Holder{Worker: "w1"}
	for _, x := range holder {
		switch x := x.(type) {
		case string:
			h.Worker = x
		case int:
			h.Rank = uint32(x)
		}
	}
	synctest.Wait()
	return w.scores(tokens(path), "", "")[h]
}

// want checks the scores of rank 0 of w1. Its arguments are pairs of a path and the expected score.
func (w *world) want(pairs ...any) {
	w.t.Helper()
	for i := 0; i < len(pairs); i += 2 {
		if got := w.score(pairs[i].(string)); got != pairs[i+1].(int) {
			w.t.Errorf("score of %q is %d, want %d", pairs[i], got, pairs[i+1])
		}
	}
}

// rank returns the last published status of a rank, without waiting.
func (w *world) rank(worker string, rank uint32) RankStatus {
	w.t.Helper()
	r, _, err := w.m.RankStatus(worker, rank)
	if err != nil {
		w.t.Fatal(err)
	}
	return r
}

// source waits for a second, and returns the status of a worker's only source.
func (w *world) source(worker string) *SourceStatus {
	w.t.Helper()
	w.wait(time.Second)
	for _, s := range w.m.Status() {
		if s.Worker == worker {
			return s
		}
	}
	w.t.Fatalf("no source of %s", worker)
	return nil
}

func (w *world) incarnation(worker string, rank uint32) uint64 {
	w.mu.Lock()
	defer w.mu.Unlock()
	registered, _ := w.catalog.View().Worker(worker)
	for _, r := range registered.Ranks {
		if r.Rank == rank {
			return r.Incarnation
		}
	}
	return 0
}

// tokens returns the tokens of a path. A path is a prompt with one letter per block, so "abc" has three blocks.
func tokens(path string) []uint32 {
	out := make([]uint32, 0, testBlock*len(path))
	for _, c := range []byte(path) {
		for i := range uint32(testBlock) {
			out = append(out, uint32(c)*100+i)
		}
	}
	return out
}

// hash returns the engine hash of a path's last block. It covers the whole prefix.
func hash(path string) uint64 {
	h := fnv.New64a()
	h.Write([]byte(path))
	return h.Sum64()
}

// hashes returns the engine hashes of blocks below a parent path.
func hashes(parent, blocks string) []uint64 {
	var out []uint64
	for i := range blocks {
		out = append(out, hash(parent+blocks[:i+1]))
	}
	return out
}

// store returns a store event for blocks below a parent path; "" is the root.
func store(parent, blocks string) encode.Event {
	return encode.Event{
		Kind: event.Stored, Hashes: hashes(parent, blocks), HasParent: parent != "", Parent: hash(parent),
		Tokens: tokens(blocks), BlockSize: testBlock, Medium: "GPU", Group: -1,
	}
}

// remove returns a removal event for the last block of each path.
func remove(paths ...string) encode.Event {
	ev := encode.Event{Kind: event.Removed, Medium: "GPU", Group: -1}
	for _, p := range paths {
		ev.Hashes = append(ev.Hashes, hash(p))
	}
	return ev
}

func on(medium string, ev encode.Event) encode.Event { ev.Medium = medium; return ev }

func cleared() encode.Event { return encode.Event{Kind: event.Cleared, Group: -1} }

// batch returns the payload of one message for rank 0.
func batch(events ...encode.Event) []byte { return rankBatch(0, events...) }

func rankBatch(rank int64, events ...encode.Event) []byte {
	return encode.Append(nil, encode.VLLMMap, &encode.Batch{Time: stamp(), Rank: rank, Events: events})
}

var stamps atomic.Int64

// stamp returns an engine timestamp. It differs between calls even while the synctest clock is paused, so that
// batches with equal events have different digests.
func stamp() float64 {
	return float64(time.Now().Add(time.Duration(stamps.Add(1)%1000)*time.Microsecond).UnixNano()) / 1e9
}

func equal[T comparable](t *testing.T, what string, got, want T) {
	t.Helper()
	if got != want {
		t.Errorf("%s: got %v, want %v", what, got, want)
	}
}

func wantReplayRequests(t *testing.T, e *mockEngine, want ...uint64) {
	t.Helper()
	if !slices.Equal(e.requests, want) {
		t.Errorf("replays were asked from %d, want %d", e.requests, want)
	}
}

var errNoLeader = errors.New("no leader")
