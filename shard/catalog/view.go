package catalog

import (
	"cmp"
	"iter"
	"slices"
	"sync"

	"github.com/google/btree"
	"github.com/zeebo/xxh3"
)

// GroupKey names an index group.
type GroupKey struct {
	Model        string `msgpack:"Model"`
	RoutingGroup string `msgpack:"RoutingGroup"`
}

// Registration describes one rank, as submitted by an operator or an engine.
type Registration struct {
	Worker         string   `msgpack:"Instance"` // identity as text; a JSON number 7 and the string "7" are one worker
	Rank           uint32   `msgpack:"Rank"`
	Group          GroupKey `msgpack:"Group"`
	BlockSize      uint32   `msgpack:"BlockSize"`      // tokens per block
	Endpoint       string   `msgpack:"Endpoint"`       // ZMQ address of the publisher; with tcp://*:port, the node binds and engines connect
	ReplayEndpoint string   `msgpack:"ReplayEndpoint"` // "" = none
	Topic          string   `msgpack:"Topic"`          // only messages with this topic belong to it; "" = all
	Lora           string   `msgpack:"Lora"`           // namespace of events that carry no LoRA name
	Salt           string   `msgpack:"Salt"`           // namespace of events that carry no salt
	EngineType     string   `msgpack:"EngineType"`     // as given ("vLLM", "SGLang", ...); the decoder does not depend on it
	HashSeed       string   `msgpack:"HashSeed"`       // PYTHONHASHSEED of an engine whose hash profile was registered, "" = none; shown, not used
	CountCopies    bool     `msgpack:"CountCopies"`    // count physical copies of a block instead of one claim per hash
	// ServingURL is the base URL of the engine's OpenAI-compatible API; "" = not routable by the proxy.
	ServingURL string `msgpack:"ServingURL,omitempty"`
	// HashStrategy and HashAlgorithm complete the hash profile; "" = vllm_v1 and sha256_cbor.
	HashStrategy  string `msgpack:"HashStrategy,omitempty"`
	HashAlgorithm string `msgpack:"HashAlgorithm,omitempty"`
	// NoFullReports: no request to this vLLM sets kv_cache_report_mode=full, so every store is a
	// new copy.
	NoFullReports bool `msgpack:"NoFullReports,omitempty"`
	// DynamoPublisher, if not 0, means that Endpoint belongs to Dynamo's event plane, and names one run of the
	// rank. ReplayEndpoint and DynamoRecoveryPath then locate its recovery endpoint.
	DynamoPublisher    uint64 `msgpack:"DynamoPublisher,omitempty"`
	DynamoRecoveryPath string `msgpack:"DynamoRecoveryPath,omitempty"`
	// Pool is the name of the pool that an engine uses, NoPool, or "" if that is not stated.
	Pool      string `msgpack:"Pool,omitempty"`
	PoolURL   string `msgpack:"PoolURL,omitempty"`   // the master's HTTP address; "" = its default port is tried
	PoolModel string `msgpack:"PoolModel,omitempty"` // the model's name in the keys; "" = one that fits the model
	PoolParts uint32 `msgpack:"PoolParts,omitempty"` // objects per block; 0 = as the keys show
	// PoolStandbys has the event endpoints of a pool's other masters; see Standbys. It needs protocol 15, as does
	// ModelPath, which is where the engine says that it has loaded its weights from.
	PoolStandbys string `msgpack:"PoolStandbys,omitempty"`
	ModelPath    string `msgpack:"ModelPath,omitempty"`
	// Unset names the fields that Amend resets, separated by commas. It needs protocol 15, and no rank has it.
	Unset string `msgpack:"Unset,omitempty"`
	// UntrackedGroups: a hit depends on window or Mamba state that the engine's events do not describe.
	// Capacity is the most blocks that its device can hold; 0 = unknown. Both need protocol 15.
	UntrackedGroups bool   `msgpack:"UntrackedGroups,omitempty"`
	Capacity        uint32 `msgpack:"Capacity,omitempty"`
	// UnindexedReason says why discovery has registered a stand-in for an engine. It needs protocol 15.
	UnindexedReason string `msgpack:"UnindexedReason,omitempty"`
	// Maintainers is api.Registration.Maintainers. It needs protocol 15.
	Maintainers string `msgpack:"Maintainers,omitempty"`
	// PullAddress is api.Registration.PullAddress. It needs protocol 16.
	PullAddress string `msgpack:"PullAddress,omitempty"`
}

// Group is one index group in a View. It is immutable.
type Group struct {
	ID        uint32
	Key       GroupKey
	BlockSize uint32
	// Bigram is set once engines of the group have sent EAGLE pages, whose block hashes also cover the next
	// token. It is never cleared.
	Bigram   bool
	Traits   Traits
	slots    int        // number of slot IDs allocated so far, including free and retired ones
	holders  []*holders // chunks of holderChunk slots, shared between views
	maxWhole uint64     // the highest Whole of all live slots
}

// Holder identifies the incarnation of a rank that occupies a slot.
type Holder struct {
	Worker      string `msgpack:"Instance"`
	Rank        uint32 `msgpack:"Rank"`
	Incarnation uint64 `msgpack:"Life"` // the incarnation: the log index at which it began; 0 = the slot is free or retired
	// Whole is the log index from which the slot is complete, having caught up after a failover. It is NotYet
	// during the catch-up, and 0 if the incarnation has never had to catch up.
	Whole uint64 `msgpack:"Whole"`
}

// NotYet is the Whole of a slot that is catching up after a failover: its new ingest node is still replaying
// events that only the previous one may have received.
const NotYet = ^uint64(0)

// Holder returns the holder of a slot; ok is false if the slot is not live.
func (g *Group) Holder(slot uint32) (h Holder, ok bool) {
	if int(slot) >= g.slots {
		return Holder{}, false
	}
	h = g.holders[slot/holderChunk].slots[slot%holderChunk]
	return h, h.Incarnation != 0
}

// Unwhole yields the live slots that finished catching up after index, or have not finished. It returns in
// constant time if there are none.
func (g *Group) Unwhole(index uint64) iter.Seq2[uint32, Holder] {
	return func(yield func(uint32, Holder) bool) {
		if g.maxWhole <= index {
			return
		}
		for i, chunk := range g.holders {
			for j := 0; j < holderChunk && chunk.maxWhole > index; j++ {
				if h := chunk.slots[j]; h.Incarnation != 0 && h.Whole > index && !yield(uint32(i*holderChunk+j), h) {
					return
				}
			}
		}
	}
}

// NumSlots returns an upper bound for slot numbers in use.
func (g *Group) NumSlots() int { return g.slots }

// Rank is one rank of a worker in a View.
type Rank struct {
	Registration
	Slot        uint32 `msgpack:"Slot"`
	Incarnation uint64 `msgpack:"Life"`       // the incarnation: the log index at which this run of the rank began
	Discovered  bool   `msgpack:"Discovered"` // seen in a stream, not registered
	CatchingUp  bool   `msgpack:"Filling"`    // catching up after a failover; its holder's Whole is NotYet
	// Condition is the state of the rank's stream, and ConditionSince the log index at which it was set.
	Condition      Condition `msgpack:"Standing,omitempty"`
	ConditionSince uint64    `msgpack:"StandingSince,omitempty"`
	// Reported has the doubts that the rank's ingest node reports, from protocol 15 on. Group.Doubts returns all.
	Reported Doubts `msgpack:"Reported,omitempty"`
}

// Worker is a worker in a View. Ranks are ordered by number.
type Worker struct {
	Name     string
	Group    *Group
	Ranks    []Rank
	Drainers Drainers    // 0 = routable
	Period   DrainPeriod // of a gradual drain; zero unless the operator's drain is the only one
}

// Source is one publisher address of one worker.
type Source struct {
	ID             uint64 // log index of the registration that began it
	Worker         string
	Group          *Group
	Endpoint       string
	ReplayEndpoint string
	Topic          string
	Ranks          []Rank // ordered by number
}

// View is the catalog at one log index. It is immutable and may be shared.
type View struct {
	Index   uint64                      // log index of the latest change to the catalog
	groups  map[GroupKey]*Group         // by model and routing group
	byID    map[uint32]*Group           // the same groups, by ID
	workers *btree.BTreeG[*workerEntry] // nil in the zero View, as are sources and lists
	sources *btree.BTreeG[sourceEntry]
	lists   *lists // cache for Workers and Sources
	ranks   int
	digest  uint64

	id, follows *viewID  // identify this view and its predecessor; follows is nil if the view was built from scratch
	changed     []uint64 // sources that differ from the view that it follows
}

// viewID identifies a view without keeping it alive.
type viewID struct{ _ byte }

// lists holds slices that are built on first use, each under its Once, in time linear in the workers.
type lists struct {
	workersOnce, sourcesOnce sync.Once
	workers                  []Worker
	sources                  []Source
}

// Group returns the group of a key.
func (v *View) Group(k GroupKey) (*Group, bool) { g, ok := v.groups[k]; return g, ok }

// GroupByID returns the group with an ID.
func (v *View) GroupByID(id uint32) (*Group, bool) { g, ok := v.byID[id]; return g, ok }

// Groups returns all groups ordered by model and routing group.
func (v *View) Groups() []*Group {
	out := make([]*Group, 0, len(v.groups))
	for _, g := range v.groups {
		out = append(out, g)
	}
	slices.SortFunc(out, func(a, b *Group) int {
		return cmp.Or(cmp.Compare(a.Key.Model, b.Key.Model), cmp.Compare(a.Key.RoutingGroup, b.Key.RoutingGroup))
	})
	return out
}

// Workers returns all workers ordered by name. The slice belongs to the view.
func (v *View) Workers() []Worker {
	if v.NumWorkers() == 0 {
		return nil
	}
	l := v.lists
	l.workersOnce.Do(func() {
		l.workers = make([]Worker, 0, v.workers.Len())
		v.workers.Ascend(func(e *workerEntry) bool {
			l.workers = append(l.workers, v.worker(e))
			return true
		})
	})
	return l.workers
}

// NumWorkers is len(v.Workers()) in constant time.
func (v *View) NumWorkers() int {
	if v.workers == nil {
		return 0
	}
	return v.workers.Len()
}

// NumRanks returns the number of ranks of all workers.
func (v *View) NumRanks() int { return v.ranks }

// Worker returns one worker.
func (v *View) Worker(worker string) (Worker, bool) {
	if v.workers != nil {
		if e, ok := v.workers.Get(&workerEntry{worker: worker}); ok {
			return v.worker(e), true
		}
	}
	return Worker{}, false
}

func (v *View) worker(e *workerEntry) Worker {
	return Worker{Name: e.worker, Group: v.byID[e.group], Ranks: e.ranks, Drainers: e.drainers, Period: e.period}
}

// Sources returns all sources ordered by ID. The slice belongs to the view.
func (v *View) Sources() []Source {
	if v.NumWorkers() == 0 {
		return nil
	}
	l := v.lists
	l.sourcesOnce.Do(func() {
		l.sources = make([]Source, 0, v.sources.Len())
		v.sources.Ascend(func(e sourceEntry) bool {
			l.sources = append(l.sources, v.source(e))
			return true
		})
	})
	return l.sources
}

// NumSources is len(v.Sources()) in constant time.
func (v *View) NumSources() int {
	if v.sources == nil {
		return 0
	}
	return v.sources.Len()
}

// Source returns one source.
func (v *View) Source(id uint64) (Source, bool) {
	if v.sources != nil {
		if e, ok := v.sources.Get(sourceEntry{id: id}); ok {
			return v.source(e), true
		}
	}
	return Source{}, false
}

func (v *View) source(e sourceEntry) Source {
	s := *e.source
	s.Group = v.byID[e.group]
	return s
}

// SlotSource returns the source that feeds a live slot.
func (v *View) SlotSource(group, slot uint32) (Source, bool) {
	g := v.byID[group]
	if g == nil {
		return Source{}, false
	}
	h, _ := g.Holder(slot)
	if e, ok := v.workers.Get(&workerEntry{worker: h.Worker}); ok {
		for _, s := range e.sources {
			if slices.ContainsFunc(s.Ranks, func(r Rank) bool { return r.Slot == slot }) {
				return v.Source(s.ID)
			}
		}
	}
	return Source{}, false
}

// ChangedSources returns the IDs, in order, of all sources of the workers that differ between an
// earlier view and v. ok is false unless v is that view or directly follows it.
func (v *View) ChangedSources(since *View) (ids []uint64, ok bool) {
	if since == v {
		return nil, true
	}
	if since == nil || v.follows == nil || v.follows != since.id {
		return nil, false
	}
	return v.changed, true
}

// Rank returns the rank that occupies a slot, or nil if the slot is not live. The caller must not change it.
func (g *Group) Rank(slot uint32) *Rank {
	if int(slot) >= g.slots {
		return nil
	}
	return g.holders[slot/holderChunk].ranks[slot%holderChunk]
}

// Joining is View.Joining for a slot of this group.
func (g *Group) Joining(slot uint32) bool {
	r := g.Rank(slot)
	if r == nil || r.Condition != Replaying || r.ConditionSince != r.Incarnation {
		return false
	}
	h, _ := g.Holder(slot)
	return h.Whole == 0
}

// ChangedSlots yields the slots whose rank may differ in the same group of another view, earlier or later. It skips
// what the views share, so that a table by slot can follow the catalog at the cost of its changes.
func (g *Group) ChangedSlots(other *Group) iter.Seq[uint32] {
	return func(yield func(uint32) bool) {
		common := min(len(g.holders), len(other.holders))
		for i := range max(len(g.holders), len(other.holders)) {
			if i < common && g.holders[i] == other.holders[i] {
				continue
			}
			for slot := uint32(i * holderChunk); slot < uint32((i+1)*holderChunk); slot++ {
				if g.Rank(slot) != other.Rank(slot) && !yield(slot) {
					return
				}
			}
		}
	}
}

// Digest hashes the fields that name a rank and locate its stream. Nodes and clients compare digests, so a change of
// the formula would cost a complete worker list per poll until all are upgraded.
func (r Registration) Digest() uint64 {
	h := uint64(r.Rank)<<32 | uint64(r.BlockSize)
	for _, text := range [...]string{r.Worker, r.Group.Model, r.Group.RoutingGroup, r.Endpoint, r.ReplayEndpoint, r.DynamoRecoveryPath} {
		h = xxh3.HashStringSeed(text, h+r.DynamoPublisher)
	}
	return h
}

// Digest returns the XOR of the digests of all ranks, in constant time. A client can therefore follow its own changes.
func (v *View) Digest() uint64 { return v.digest }
