package send

import (
	"cmp"
	"context"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/kvcluster/kvcluster/cluster/replication/wire"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/sink"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// feed is a fake ingest loop. It generates frames for the incarnations that are assigned to its node.
// The run goroutine owns rng, build, the three maps and purges.
type feed struct {
	n                *node
	w                sink.Writer    // the fan-out's writer
	truth            indexer.Writer // writes the same frames to the reference index
	rng              *rand.Rand
	build            indexer.FrameBuilder
	cancel           context.CancelFunc
	done             sync.WaitGroup
	wake             chan struct{}
	incarnations     map[wire.SlotIncarnation]*history
	left             map[catalog.Retired]bool // incarnations whose stream was reassigned
	renewalRequested map[wire.SlotIncarnation]bool
	purges           []purge

	batches sync.Mutex // held while a batch is written
	mu      struct {
		sync.Mutex
		mine   map[catalog.Retired]bool // incarnations whose purge this feed reports
		quiet  bool                     // batches are suspended
		pause  time.Duration            // maximum delay between batches
		frames int
	}
}

// purge is a retired incarnation that can be purged once mark frames are acknowledged.
type purge struct {
	r    catalog.Retired
	mark uint64
}

// startFeed starts ingesting the streams that are assigned to the node.
func (n *node) startFeed(seed uint64, pause time.Duration) *feed {
	f := &feed{
		n: n, w: n.fan.NewWriter(), truth: n.w.truth.NewWriter(), rng: rand.New(rand.NewPCG(seed, 77)),
		wake: make(chan struct{}, 1), incarnations: map[wire.SlotIncarnation]*history{},
		left: map[catalog.Retired]bool{}, renewalRequested: map[wire.SlotIncarnation]bool{},
	}
	f.mu.mine, f.mu.pause = map[catalog.Retired]bool{}, pause
	n.fed.Store(f)
	ctx, cancel := context.WithCancel(context.Background())
	f.cancel = cancel
	f.done.Go(func() { f.run(ctx) })
	return f
}

func (f *feed) stop() {
	f.cancel()
	f.done.Wait()
	f.w.Close()
}

// setQuiet suspends or resumes batches. It waits for the current batch to finish.
func (f *feed) setQuiet(q bool) {
	f.batches.Lock()
	defer f.batches.Unlock()
	f.mu.Lock()
	defer f.mu.Unlock()
	f.mu.quiet = q
}

// slow sets the maximum delay between batches.
func (f *feed) slow(pause time.Duration) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.mu.pause = pause
}

func (f *feed) changed() {
	select {
	case f.wake <- struct{}{}:
	default:
	}
}

// reports returns whether the feed, rather than the node's owner, reports the purge of r.
func (f *feed) reports(r catalog.Retired) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.mu.mine[r]
}

func (f *feed) run(ctx context.Context) {
	for {
		f.mu.Lock()
		pause := f.mu.pause
		f.mu.Unlock()
		timer := time.NewTimer(time.Duration(1 + f.rng.Int64N(int64(pause))))
		select {
		case <-ctx.Done():
			timer.Stop()
			return
		case <-f.wake:
			timer.Stop()
		case <-timer.C:
		}
		f.follow(f.n.viewNow())
		f.settle(ctx)
		f.batches.Lock()
		f.mu.Lock()
		quiet := f.mu.quiet
		f.mu.Unlock()
		if !quiet {
			f.batch()
		}
		f.batches.Unlock()
	}
}

// follow starts and ends incarnations according to v.
func (f *feed) follow(v *state.View) {
	if v == nil {
		return
	}
	now := map[wire.SlotIncarnation]bool{}
	for _, src := range v.Catalog.Sources() {
		a := v.Assignments[src.ID]
		if a.Node != f.n.name {
			continue
		}
		for _, r := range src.Ranks {
			l := wire.SlotIncarnation{Group: indexer.GroupID(src.Group.ID), Slot: indexer.Slot(r.Slot), Incarnation: r.Incarnation}
			if r.Incarnation < a.AssignmentEpoch {
				f.requestRenewal(l, src.Worker, r.Rank)
				continue
			}
			now[l] = true
			if f.incarnations[l] != nil {
				continue
			}
			h := newHistory(l, a.AssignmentEpoch, int(f.n.w.partitions), f.rng.Uint64())
			f.incarnations[l] = h
			f.mu.Lock()
			f.mu.mine[retiredOf(l)] = true
			f.mu.Unlock()
			f.n.w.mu.Lock()
			f.n.w.mu.histories[l], f.n.w.mu.feeds[l] = h, f
			f.n.w.mu.Unlock()
		}
	}
	for l, h := range f.incarnations {
		if now[l] {
			continue
		}
		delete(f.incarnations, l)
		if g, ok := v.Catalog.GroupByID(uint32(l.Group)); ok {
			if h, _ := g.Holder(uint32(l.Slot)); h.Incarnation == l.Incarnation {
				f.left[retiredOf(l)] = true // the new ingest node ends it
				continue
			}
		}
		for p := range f.n.w.partitions {
			f.write(h, h.wipe(&f.build, indexer.PartitionID(p), f.w.Written()+1))
		}
		f.purges = append(f.purges, purge{retiredOf(l), f.w.Written()})
	}
	for _, r := range v.ToPurge[f.n.name] {
		if f.left[r] {
			delete(f.left, r)
			f.purges = append(f.purges, purge{r, f.w.Written()})
		}
	}
}

// requestRenewal proposes, once, to replace an incarnation that another node may have written.
func (f *feed) requestRenewal(l wire.SlotIncarnation, worker string, rank uint32) {
	if !f.renewalRequested[l] {
		f.renewalRequested[l] = true
		_, _ = f.n.w.propose(state.Command{NewIncarnation: &state.NewIncarnation{Worker: worker, Rank: rank, Incarnation: l.Incarnation}})
	}
}

func retiredOf(l wire.SlotIncarnation) catalog.Retired {
	return catalog.Retired{Group: uint32(l.Group), Slot: uint32(l.Slot), Incarnation: l.Incarnation}
}

// settle reports retired slots whose last frame is acknowledged.
func (f *feed) settle(ctx context.Context) {
	for len(f.purges) > 0 && f.purges[0].mark <= f.w.Applied() {
		r := f.purges[0].r
		f.purges = f.purges[1:]
		if err := f.n.index.Purge(ctx, indexer.GroupID(r.Group), indexer.Slot(r.Slot)); err != nil {
			return
		}
		// Purge the reference index too, because the slot ID may be reused.
		_ = f.n.w.truth.Purge(ctx, indexer.GroupID(r.Group), indexer.Slot(r.Slot))
		_, _ = f.n.w.propose(state.Command{Purged: &state.Purged{Member: f.n.name, Slot: r}})
	}
}

func (f *feed) batch() {
	if len(f.incarnations) == 0 {
		return
	}
	// The order of a map would defeat the seed.
	all := slices.SortedFunc(maps.Keys(f.incarnations), func(a, b wire.SlotIncarnation) int {
		return cmp.Or(cmp.Compare(a.Slot, b.Slot), cmp.Compare(a.Incarnation, b.Incarnation))
	})
	h := f.incarnations[all[f.rng.IntN(len(all))]]
	for range 1 + f.rng.IntN(3) {
		p := indexer.PartitionID(f.rng.IntN(int(f.n.w.partitions)))
		f.write(h, h.next(&f.build, p, f.w.Written()+1))
	}
}

func (f *feed) write(h *history, fr indexer.Frame) {
	strayed := f.n.fan.Stats().Strayed
	defer func() {
		if f.n.fan.Stats().Strayed != strayed {
			h.stray(indexer.PartitionID(fr[1] >> 32)) // the slot was reassigned in the meantime
		}
	}()
	if err := f.truth.Write(fr); err != nil {
		f.n.w.failf("truth: %v", err)
	}
	if err := f.w.Write(fr); err != nil {
		f.n.w.failf("write: %v", err)
	}
	f.mu.Lock()
	f.mu.frames++
	f.mu.Unlock()
}
