package ingest

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/kvcluster/kvcluster/cluster/ingest/translate"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/shard/catalog"
	"github.com/kvcluster/kvcluster/transport"
)

// Manager runs the sources of one node. Its methods may be called from any goroutine.
type Manager struct {
	cfg   Config
	deps  Deps
	loops []*loop
	// hasWriters is set once Run has given each loop its writer.
	hasWriters atomic.Bool

	bigrams sync.Map // indexer.GroupID -> struct{}
	memory  *translate.Memory
	orphans *translate.Room
	totals  totals
	healer  *healer

	unconnected   atomic.Uint64 // see UnconnectedVersion
	behindChanged chan struct{}

	mu struct {
		sync.Mutex
		index      uint64 // of the latest view
		view       *catalog.View
		entries    map[uint64]*entry
		byInstance map[string][]*entry
		load       []int // sources of each loop
		bound      map[string]*boundUse
		handovers  map[uint64]Handover // by source; see SetHandovers
		standby    map[uint64]*entry   // sources that are offered to this node
		// lives are those that were this manager's to write and that it has not
		// reported as purged.
		lives map[catalog.Retired]*ownLife
		// left are those of lives whose source was given away, or given again under another epoch.
		left map[catalog.Retired]bool
	}
}

// ownLife is a life that this manager may have written.
type ownLife struct {
	loop *loop
	// again: it had been this manager's before it was given to it now.
	again bool
	// due: it has ended, and somebody counts on the report.
	due bool
}

// entry is what the manager keeps of a source. source is touched only by its loop.
type entry struct {
	loop     *loop
	spec     catalog.Source
	foreign  []uint32
	tenure   uint64
	source   *source
	handover state.Handover // as the source was last told
	status   atomic.Pointer[SourceStatus]
}

type boundUse struct{ loop, sources int }

// New makes a manager and its loops; nothing runs before Run. Reconcile may be called
// before.
func New(cfg Config, deps Deps) (*Manager, error) {
	cfg.applyDefaults()
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	if deps.Network == nil || deps.Log == nil || deps.NewWriter == nil {
		return nil, errors.New("ingest: Deps needs Network, Log and NewWriter")
	}
	deps.applyDefaults()
	m := &Manager{cfg: cfg, deps: deps, healer: newHealer(), memory: translate.NewMemory(), orphans: translate.NewRoom(cfg.AllOrphanBytes, nil)}
	m.behindChanged = make(chan struct{}, 1)
	m.mu.entries, m.mu.standby = map[uint64]*entry{}, map[uint64]*entry{}
	m.mu.byInstance = map[string][]*entry{}
	m.mu.bound = map[string]*boundUse{}
	m.mu.lives, m.mu.left = map[catalog.Retired]*ownLife{}, map[catalog.Retired]bool{}
	m.mu.load = make([]int, cfg.Loops)
	for i := range cfg.Loops {
		tl, err := deps.Network.NewLoop(fmt.Sprintf("ingest-%d", i))
		if err != nil {
			return nil, fmt.Errorf("ingest loop %d: %w", i, err)
		}
		l := &loop{
			m: m, cfg: &m.cfg, index: i, tl: tl, dec: deps.NewDecoder(),
			log: deps.Logger.With("loop", i), rnd: rand.New(rand.NewPCG(uint64(i), rand.Uint64())),
			sources: map[uint64]*source{}, watched: map[*source]bool{}, bound: map[string]*bound{},
			buffers: budget{max: cfg.LoopBufferBytes}, shared: translate.NewScratch(), turns: turns{size: firstSize},
		}
		l.emitFn, l.agenda.sources = l.emit, map[int64][]*source{}
		l.backlogs, _ = tl.(transport.BacklogLoop)
		l.dec.Announce(l.announced)
		m.loops = append(m.loops, l)
	}
	return m, nil
}

// Run works until ctx is done or a loop fails. What the slots hold stays in the index:
// ending a node is not unregistering its workers.
func (m *Manager) Run(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	for _, l := range m.loops {
		l.w = m.deps.NewWriter()
		if g, ok := l.w.(Gatherer); ok {
			l.send = g.Gather()
		}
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
		if l.send != nil {
			l.send()
		}
		l.w.Close()
		for _, s := range l.sources {
			for _, sl := range s.slots {
				sl.release()
			}
		}
	}
	if left := m.memory.Close(); left > 0 {
		m.deps.Logger.Error("translators have been left open", "bytes", left)
	}
	return errors.Join(errs...)
}

// own notes the lives that the entry's source may write from now on, besides those of had.
// One of those may have been disowned. The caller holds the lock.
func (m *Manager) own(e *entry, had []catalog.Rank) {
	for _, r := range e.spec.Ranks {
		if slices.ContainsFunc(had, func(o catalog.Rank) bool { return o.Slot == r.Slot && o.Life == r.Life }) {
			continue
		}
		if r.Life >= e.tenure || m.deps.Takeover != nil {
			k := catalog.Retired{Group: e.spec.Group.ID, Slot: r.Slot, Life: r.Life}
			old := m.mu.lives[k]
			m.mu.lives[k] = &ownLife{loop: e.loop, again: old != nil && (m.mu.left[k] || old.again)}
			delete(m.mu.left, k)
		}
	}
}

// leave notes that the entry's source writes no more. The caller holds the lock.
func (m *Manager) leave(e *entry) {
	for _, r := range e.spec.Ranks {
		k := catalog.Retired{Group: e.spec.Group.ID, Slot: r.Slot, Life: r.Life}
		if m.mu.lives[k] != nil {
			m.mu.left[k] = true
		}
	}
}

// retireLeft reports the lives that ended after their source had left. The caller holds
// the lock.
func (m *Manager) retireLeft(view *catalog.View) {
	for r := range m.mu.left {
		if l := m.mu.lives[r]; l == nil {
			delete(m.mu.left, r)
		} else if !lives(view, r) {
			delete(m.mu.left, r)
			l.loop.tl.Post(func() { l.loop.retire(r) })
		}
	}
}

// Reports says whether this manager reports a slot by Log.Purged once it is retired:
// the life was its own to write at some time, and has not been reported yet. All other
// retired slots are for somebody else to purge. It holds from the Reconcile on that
// gave the life to this manager. It is to be asked only of lives that have ended, and
// whoever is told so may count on it.
func (m *Manager) Reports(r catalog.Retired) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	l := m.mu.lives[r]
	if l != nil {
		l.due = true
	}
	return l != nil
}

// disown takes back that a life is this manager's to write: nothing was written. It is
// too late for that once the life has ended, since somebody may count on the report.
func (m *Manager) disown(r catalog.Retired) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	if l := m.mu.lives[r]; !lives(m.mu.view, r) || l == nil || l.again || l.due {
		return false
	}
	delete(m.mu.lives, r)
	return true
}

func (m *Manager) reported(r catalog.Retired) {
	m.mu.Lock()
	defer m.mu.Unlock()
	delete(m.mu.lives, r)
}

// place chooses the loop of a source: the one with the fewest, except that sources of
// one bound endpoint share a socket and so a loop, and that all frames of a slot go
// through one writer. The caller holds the lock.
func (m *Manager) place(spec catalog.Source) int {
	endpoint := spec.Endpoint
	best := 0
	for i, n := range m.mu.load {
		if n < m.mu.load[best] {
			best = i
		}
	}
	for _, r := range spec.Ranks {
		if l := m.mu.lives[catalog.Retired{Group: spec.Group.ID, Slot: r.Slot, Life: r.Life}]; l != nil {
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

// foreignRanks returns the ranks of the source's instance that other sources feed.
func foreignRanks(view *catalog.View, spec catalog.Source) (out []uint32) {
	w, _ := view.Worker(spec.Instance)
	for _, r := range w.Ranks {
		if r.Endpoint != spec.Endpoint || r.Topic != spec.Topic {
			out = append(out, r.Rank)
		}
	}
	return out
}

// holds says whether the view still has the rank in this life.
func holds(view *catalog.View, group uint32, r catalog.Rank) bool {
	return lives(view, catalog.Retired{Group: group, Slot: r.Slot, Life: r.Life})
}

func lives(view *catalog.View, r catalog.Retired) bool {
	g, ok := view.GroupByID(r.Group)
	if !ok {
		return false
	}
	h, ok := g.Holder(r.Slot)
	return ok && h.Life == r.Life
}

// feeds says whether the catalog still has the source, whoever reads it.
func feeds(view *catalog.View, spec catalog.Source) bool {
	w, _ := view.Worker(spec.Instance)
	return slices.ContainsFunc(w.Ranks, func(r catalog.Rank) bool {
		return r.Endpoint == spec.Endpoint && r.Topic == spec.Topic
	})
}

func sameSource(a, b catalog.Source) bool {
	return a.Group.ID == b.Group.ID && a.ReplayEndpoint == b.ReplayEndpoint && slices.Equal(a.Ranks, b.Ranks)
}

func (m *Manager) setBigram(g indexer.GroupID) {
	if _, known := m.bigrams.LoadOrStore(g, struct{}{}); !known && m.deps.Bigram != nil {
		m.deps.Bigram(g)
	}
}

// Bigram says whether an engine of the group has announced EAGLE pages here, whose blocks
// are hashed over one token more than they have (blockhash.Content.Window).
func (m *Manager) Bigram(g indexer.GroupID) bool {
	_, ok := m.bigrams.Load(g)
	return ok
}
