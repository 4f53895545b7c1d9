package stream

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/cluster/stream/internal/diagnose"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/budget"
	"github.com/kvcluster/kvcluster/indexer/ingest"
	"github.com/kvcluster/kvcluster/indexer/ingest/dump"
	"github.com/kvcluster/kvcluster/indexer/ingest/pool"
	"github.com/kvcluster/kvcluster/indexer/losses"
	"github.com/kvcluster/kvcluster/indexer/translate"
	"github.com/kvcluster/kvcluster/shard/catalog"
	"github.com/kvcluster/kvcluster/transport"
)

// Manager runs the sources of one node. Its methods may be called from any goroutine. Fields outside mu are
// constant after New, or synchronize themselves.
type Manager struct {
	cfg     Config // with defaults applied
	deps    Deps   // with defaults applied
	network transport.Network
	loops   []*loop
	// hasWriters is set once Run has given each loop its writer.
	hasWriters    atomic.Bool
	routersDoubts atomic.Pointer[func() *catalog.Uncommitted] // see FollowRouters

	bigrams sync.Map            // set of the indexer.GroupID values for which Bigram is true
	memory  *translate.Memory   // allocator of all translators
	orphans *translate.Headroom // enforces Config.AllOrphanBytes
	replays replayTurns         // has its own lock
	dumps   dump.Pool           // has its own lock
	pools   pool.Headroom       // synchronizes itself
	totals  diagnose.Totals     // has its own lock
	losses  losses.Table        // has its own lock
	healer  *ingest.Healer      // has its own lock

	usage         atomic.Pointer[budget.Usage] // see Usage
	usageMeasured chan struct{}                // wakes SampleUses
	loadedAt      atomic.Pointer[time.Time]    // see Loading
	loadingLoops  atomic.Int32                 // the number of loops with a dump in their queue
	replayedBytes atomic.Uint64                // see ReplayedBytes
	unconnected   atomic.Uint64                // see UnconnectedVersion
	behindChanged chan struct{}                // see BehindChanged

	// mu guards the fields inside it.
	mu struct {
		sync.Mutex
		view     *catalog.View        // the latest reconciled view
		entries  map[uint64]*entry    // the sources that this node ingests, by ID
		byWorker map[string][]*entry  // the same entries, by worker
		load     []int                // number of sources per loop
		bound    map[string]*boundUse // listening endpoints that are in use
		standby  map[uint64]*entry    // sources that a handover offers to this node, by ID
		// owned has the incarnations that this manager may have written and has not yet reported as purged.
		owned map[catalog.Retired]*ownedIncarnation
		// left has, by worker, the owned incarnations whose source was closed here, or reopened under another epoch.
		left map[string][]catalog.Retired
	}

	heirs heirs // synchronizes itself
}

// ownedIncarnation is an incarnation that this manager may have written, and whose end it must therefore
// report. Manager.mu guards it.
type ownedIncarnation struct {
	loop *loop // the loop whose writer has its frames
	// reassigned is true if this manager also owned the incarnation under an earlier assignment.
	reassigned bool
	// reportExpected is true once Manager.Reports has promised a caller that this manager reports the purge.
	reportExpected bool
}

// entry is the manager's record of a source. Manager.mu guards its fields, except where noted.
type entry struct {
	loop     *loop                        // constant
	spec     catalog.Source               // from the latest view
	foreign  []uint32                     // ranks of the worker that other sources feed
	epoch    uint64                       // assignment epoch; 0 while on standby
	source   *source                      // used only by the loop goroutine
	handover state.Handover               // the latest one posted to the source
	status   atomic.Pointer[SourceStatus] // atomic; published by the loop
}

// boundUse has the loop index of a listening endpoint and the number of sources that share it.
type boundUse struct{ loop, sources int }

// New creates a manager and its loops, which start with Run. Follow may be called before Run.
func New(cfg Config, deps Deps) (*Manager, error) {
	if err := cfg.complete(); err != nil {
		return nil, err
	}
	if err := deps.validate(); err != nil {
		return nil, err
	}
	deps.applyDefaults()
	if cfg.PoolTransport == nil {
		cfg.PoolTransport = pool.NewTransport()
	}
	m := &Manager{
		cfg:           cfg,
		deps:          deps,
		network:       deps.Network,
		healer:        ingest.NewHealer(),
		memory:        translate.NewMemory(),
		orphans:       translate.NewHeadroom(cfg.AllOrphanBytes, nil),
		usageMeasured: make(chan struct{}, 1),
		behindChanged: make(chan struct{}, 1),
	}
	m.usage.Store(&budget.Usage{})
	m.dumps.Usage = m.Usage
	m.pools.Limit = m.poolLimit
	m.dumps.Loops = cfg.Loops
	m.replays.allowance = m.replayAllowance
	m.replays.size = initialResponseSize
	cfg.Admission.SetLoops(cfg.Loops)
	m.mu.entries = map[uint64]*entry{}
	m.mu.standby = map[uint64]*entry{}
	m.mu.byWorker = map[string][]*entry{}
	m.mu.bound = map[string]*boundUse{}
	m.mu.owned = map[catalog.Retired]*ownedIncarnation{}
	m.mu.left = map[string][]catalog.Retired{}
	m.mu.load = make([]int, cfg.Loops)
	for i := range cfg.Loops {
		tl, err := m.network.NewLoop(fmt.Sprintf("ingest-%d", i))
		if err != nil {
			return nil, fmt.Errorf("ingest loop %d: %w", i, err)
		}
		m.loops = append(m.loops, m.newLoop(i, tl))
	}
	return m, nil
}

func (m *Manager) newLoop(index int, tl transport.Loop) *loop {
	cfg := &m.cfg
	deps := &m.deps
	l := &loop{
		m:       m,
		cfg:     cfg,
		index:   index,
		tl:      tl,
		dec:     deps.NewDecoder(),
		log:     deps.Logger.With("loop", index),
		rnd:     rand.New(rand.NewPCG(uint64(index), rand.Uint64())),
		sources: map[uint64]*source{},
		watched: map[*source]bool{},
		bound:   map[string]*bound{},
		buffers: bufferLimit{max: cfg.LoopBufferBytes},
		shared:  translate.NewScratch(),
		replays: replayQueue{node: &m.replays, post: tl.Post},
	}
	l.out = ingest.Output{Emit: l.emit, CursorEvery: cfg.CursorEvery, Log: l.log}
	if deps.Cursor != nil {
		l.out.Cursor = func(c ingest.Cursor) {
			l.flushSoon()
			deps.Cursor(c)
		}
	}
	l.healing = ingest.HealLoop{Healer: m.healer, Seed: cfg.HashSeed}
	l.schedule.sources = map[int64][]*source{}
	l.intake = l.newIntake()
	l.engines = &engineKind{Loop: tl, Decoder: l.dec}
	l.loader.loop = l
	l.dynamo.Loop = tl
	l.dynamo.Caller = cfg.DynamoCaller
	l.dynamo.Pool = &m.dumps
	l.dec.Announce(l.prefetchEvent)
	return l
}

// Run runs the loops until ctx is done or one of them fails. It leaves the slots' blocks in the index,
// because stopping a node does not unregister its workers.
func (m *Manager) Run(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	for _, l := range m.loops {
		l.w = m.deps.NewWriter()
		l.flush = l.w.Coalesce()
	}
	m.hasWriters.Store(true)
	errs := make([]error, len(m.loops))
	var wg sync.WaitGroup
	for i, l := range m.loops {
		l.tl.Post(l.start)
		wg.Go(func() {
			if err := l.tl.Run(ctx); err != nil {
				errs[i] = fmt.Errorf("ingest loop %d: %w", i, err)
				cancel()
			}
		})
	}
	wg.Wait()
	for _, l := range m.loops {
		m.closeLoop(l)
	}
	m.heirs.close()
	if left := m.memory.Close(); left > 0 {
		m.deps.Logger.Error("translators have been left open", "bytes", left)
	}
	return errors.Join(errs...)
}

// closeLoop releases the writer, translators and dump requests of a loop that has stopped.
func (m *Manager) closeLoop(l *loop) {
	l.flush()
	l.w.Close()
	for _, s := range l.sources {
		m.deps.Succession.Put(s.ordersOfUse()...)
		for _, sl := range s.slots {
			sl.pool.close()
			sl.SetTranslator(nil)
		}
		for _, st := range s.streams {
			if st.rep != nil && st.rep.sock != nil && s.kind.Dumps() { // its request has a goroutine of its own
				st.rep.sock.Close()
			}
		}
	}
}

// Heal lets slots recover blocks whose announcements they missed, until ctx is done. Without
// it, such blocks count only when the engine announces them again. Call it at most once.
func (m *Manager) Heal(ctx context.Context, deps HealDeps) {
	m.healer.Run(ctx, ingest.HealDeps{Prompts: deps.Prompts, DumpSlot: deps.DumpSlot, View: m.view})
}

// view returns the latest view that Follow has applied, or nil.
func (m *Manager) view() *catalog.View {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.mu.view
}

// own records the incarnations that the entry's source may write from now on. It skips those in had, the
// source's previous ranks, because disown may have removed them on purpose. The caller holds m.mu.
func (m *Manager) own(e *entry, had []catalog.Rank) {
	for _, r := range e.spec.Ranks {
		if slices.ContainsFunc(had, func(o catalog.Rank) bool { return o.Slot == r.Slot && o.Incarnation == r.Incarnation }) {
			continue
		}
		if r.Incarnation >= e.epoch || m.deps.Failover != nil {
			k := incarnationOf(e.spec, r)
			old := m.mu.owned[k]
			hasLeft := slices.Contains(m.mu.left[e.spec.Worker], k)
			m.mu.owned[k] = &ownedIncarnation{loop: e.loop, reassigned: old != nil && (hasLeft || old.reassigned)}
			m.forgetLeft(e.spec.Worker, func(r catalog.Retired) bool { return r == k })
		}
	}
}

// leave records that the entry's source has stopped writing its incarnations. The caller holds m.mu.
func (m *Manager) leave(e *entry) {
	for _, r := range e.spec.Ranks {
		if k := incarnationOf(e.spec, r); m.mu.owned[k] != nil && !slices.Contains(m.mu.left[e.spec.Worker], k) {
			m.mu.left[e.spec.Worker] = append(m.mu.left[e.spec.Worker], k)
		}
	}
}

// forgetLeft removes the incarnations for which forget returns true from a worker's entry in m.mu.left. The caller
// holds m.mu.
func (m *Manager) forgetLeft(worker string, forget func(catalog.Retired) bool) {
	if rest := slices.DeleteFunc(m.mu.left[worker], forget); len(rest) > 0 {
		m.mu.left[worker] = rest
	} else {
		delete(m.mu.left, worker)
	}
}

// retireLeft queues the purge reports of a worker's incarnations that ended after their source had left. The caller
// holds m.mu.
func (m *Manager) retireLeft(worker string) {
	m.forgetLeft(worker, func(r catalog.Retired) bool {
		l := m.mu.owned[r]
		ended := l != nil && !isLive(m.mu.view, r)
		if ended {
			l.loop.tl.Post(func() { l.loop.retire(r) })
		}
		return l == nil || ended
	})
}

// Reports returns whether this manager will report a retired slot through Log.Purged. That is the case if it
// owned the incarnation at some time and has not reported it yet. Other components must purge all other slots.
//
// Ownership begins with the Follow call that assigns the incarnation. Call Reports only for
// incarnations that have ended. A true result is a promise that the manager keeps.
func (m *Manager) Reports(r catalog.Retired) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	l := m.mu.owned[r]
	if l != nil {
		l.reportExpected = true
	}
	return l != nil
}

// disown gives up the duty to report an incarnation to which this node has written nothing. It returns false
// if the incarnation has already ended or was promised by Reports, because a caller may rely on the report.
// It also returns false if this node may have written the incarnation under an earlier assignment.
func (m *Manager) disown(r catalog.Retired) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	owned := m.mu.owned[r]
	if !isLive(m.mu.view, r) || owned == nil {
		return false
	}
	if owned.reassigned || owned.reportExpected {
		return false
	}
	delete(m.mu.owned, r)
	return true
}

// reported ends the duty to report an incarnation, after Log.Purged has succeeded.
func (m *Manager) reported(r catalog.Retired) {
	m.mu.Lock()
	defer m.mu.Unlock()
	delete(m.mu.owned, r)
}

// place chooses the loop for a source, by default the one with the fewest sources. A source that returns to
// this node gets its former loop, so that all frames of a slot pass through one writer. Sources with the same
// listening endpoint share a socket and thus a loop, which takes precedence. The caller holds m.mu.
func (m *Manager) place(spec catalog.Source) int {
	best := slices.Index(m.mu.load, slices.Min(m.mu.load))
	endpoint := spec.Endpoint
	for _, r := range spec.Ranks {
		if l := m.mu.owned[incarnationOf(spec, r)]; l != nil {
			best = l.loop.index
		}
	}
	if catalog.Binds(endpoint) {
		use := m.mu.bound[endpoint]
		if use == nil {
			use = &boundUse{loop: best}
			m.mu.bound[endpoint] = use
		}
		use.sources++
		best = use.loop
	}
	m.mu.load[best]++
	return best
}

// foreignRanks returns the ranks of the source's worker that other sources feed.
func foreignRanks(view *catalog.View, spec catalog.Source) (out []uint32) {
	w, _ := view.Worker(spec.Worker)
	for _, r := range w.Ranks {
		if r.Endpoint != spec.Endpoint || r.Topic != spec.Topic {
			out = append(out, r.Rank)
		}
	}
	return out
}

// incarnationOf returns the name under which a rank's incarnation is purged.
func incarnationOf(spec catalog.Source, r catalog.Rank) catalog.Retired {
	return catalog.Retired{Group: spec.Group.ID, Slot: r.Slot, Incarnation: r.Incarnation}
}

// isLive reports whether the slot still belongs to the given incarnation in the view.
func isLive(view *catalog.View, r catalog.Retired) bool {
	g, ok := view.GroupByID(r.Group)
	if !ok {
		return false
	}
	h, ok := g.Holder(r.Slot)
	return ok && h.Incarnation == r.Incarnation
}

// feeds reports whether the catalog still has the source, on any ingest node.
func feeds(view *catalog.View, spec catalog.Source) bool {
	w, _ := view.Worker(spec.Worker)
	return slices.ContainsFunc(w.Ranks, func(r catalog.Rank) bool {
		return r.Endpoint == spec.Endpoint && r.Topic == spec.Topic
	})
}

// sameSource reports whether two versions of a source are equal in all fields that source.update applies.
func sameSource(a, b catalog.Source) bool {
	return a.Group.ID == b.Group.ID && a.ReplayEndpoint == b.ReplayEndpoint && slices.Equal(a.Ranks, b.Ranks)
}

// setBigram records that a group uses EAGLE pages, and calls Deps.Bigram the first time.
func (m *Manager) setBigram(g indexer.GroupID) {
	if _, known := m.bigrams.LoadOrStore(g, struct{}{}); !known {
		m.deps.Bigram(g)
	}
}

// forgetGroup drops the record of a group if the view no longer has it. g may be nil.
func (m *Manager) forgetGroup(v *catalog.View, g *catalog.Group) {
	if g == nil {
		return
	}
	if _, live := v.GroupByID(g.ID); !live {
		m.bigrams.Delete(indexer.GroupID(g.ID))
	}
}

// Bigram reports whether an engine of the group has announced EAGLE pages to this node. The hash of such a
// block also covers the token after the block (blockhash.Content.Window).
func (m *Manager) Bigram(g indexer.GroupID) bool {
	_, ok := m.bigrams.Load(g)
	return ok
}
