package catalog

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
)

// Errors of commands. Their messages are shown to operators.
var (
	// ErrConflict means that the command contradicts an existing registration.
	ErrConflict = errors.New("conflict")
	// ErrNotFound means that the worker, rank, source or group does not exist.
	ErrNotFound = errors.New("not found")
	// ErrInvalid means that the command is malformed, whatever the state.
	ErrInvalid = errors.New("invalid")
	// ErrExhausted means that no slot (rule G3) or group ID is free, or that a node has no memory for another rank.
	ErrExhausted = errors.New("slots exhausted")
)

const (
	// MaxSlots bounds the slots of one group.
	MaxSlots = 65_536
	// MaxGroups bounds group IDs. A model that loses its last worker gets a new ID when it returns, because
	// requests may still use the old one. The bound allows one new group per minute for thirty years, at a
	// few words of memory each.
	MaxGroups = 1 << 24
)

// Catalog is the mutable state. It is not safe for concurrent use: all fields, and the groups and workers
// that they point to, belong to the goroutine that applies the log.
type Catalog struct {
	view      *View                  // cached result of View; nil = must be rebuilt
	index     uint64                 // log index of the latest change
	nextGroup uint32                 // the highest group ID allocated so far
	groups    map[GroupKey]*group    // groups that have workers
	workers   map[string]*worker     // by name
	sources   map[uint64]sourceOwner // by source ID
	bound     map[sourceKey]*worker  // sources whose engines connect to the ingest node (Binds)
	ranks     int                    // of all workers
	published published              // basis of the next incremental view
}

// sourceOwner locates a source: its worker, and its key in worker.sources.
type sourceOwner struct {
	worker *worker
	key    sourceKey
}

// group is the mutable state of an index group.
type group struct {
	id        uint32   // never reused
	key       GroupKey // model and routing group
	blockSize uint32   // tokens per block
	bigram    bool     // see Group.Bigram
	traits    Traits   // learned from events
	workers   int      // number of workers in the group
	slots     []slot   // by slot ID; never shrinks
	retired   int      // number of slots that wait for Purged
	firstFree int      // no slot below it is free
}

// worker holds the ranks and sources of one worker.
type worker struct {
	worker   string               // the worker's ID
	group    *group               // the group of all its ranks
	ranks    map[uint32]*Rank     // by rank number; never empty
	sources  map[sourceKey]uint64 // source IDs
	drainers Drainers             // 0 = routable
	period   DrainPeriod          // of the operator's drain
}

type sourceKey struct{ endpoint, topic string }

// New returns an empty catalog.
func New() *Catalog {
	return &Catalog{groups: map[GroupKey]*group{}, workers: map[string]*worker{}, sources: map[uint64]sourceOwner{}, bound: map[sourceKey]*worker{}}
}

// Register adds one rank. index must increase with every command. Registering a rank twice returns
// ErrConflict and never replaces its stream.
func (c *Catalog) Register(index uint64, r Registration) error {
	if r.Worker == "" || r.Group.Model == "" || r.BlockSize == 0 || r.Endpoint == "" {
		return fmt.Errorf("%w: registration needs an instance, a model, a block size above 0 and an endpoint", ErrInvalid)
	}
	w := c.workers[r.Worker]
	if w != nil && w.group.key != r.Group {
		return conflict("instance %s is already registered for model=%s routing_group=%s", r.Worker, w.group.key.Model, w.group.key.RoutingGroup)
	}
	if w != nil && w.ranks[r.Rank] != nil && !w.ranks[r.Rank].Discovered {
		return conflict("instance %s dp_rank %d already registered", r.Worker, r.Rank)
	}
	g := c.groups[r.Group]
	if g != nil && g.blockSize != r.BlockSize {
		return conflict("block_size mismatch for model=%s routing_group=%s: existing=%d, requested=%d", r.Group.Model, r.Group.RoutingGroup, g.blockSize, r.BlockSize)
	}
	if err := cmp.Or(c.checkBound(r), w.checkDynamo(r), r.checkPool(), w.checkSamePool(r)); err != nil {
		return err
	}
	r.Unset = ""                            // a new rank has nothing to reset
	if w != nil && w.ranks[r.Rank] != nil { // a discovered rank keeps its incarnation if the stream is the same
		old := w.ranks[r.Rank]
		if old.Endpoint != r.Endpoint || old.Topic != r.Topic {
			return conflict("instance %s dp_rank %d is already fed by %s", r.Worker, r.Rank, old.Endpoint)
		}
		c.changedWorker(index, r.Worker)
		old.Registration, old.Discovered = r, false
		return nil
	}
	if g == nil {
		if c.nextGroup+1 >= MaxGroups {
			return fmt.Errorf("%w: %d models have come and gone, and each had a number; bootstrap a new cluster", ErrExhausted, c.nextGroup)
		}
		c.nextGroup++
		g = &group{id: c.nextGroup, key: r.Group, blockSize: r.BlockSize}
	}
	s, err := g.acquire(Holder{Worker: r.Worker, Rank: r.Rank, Incarnation: index})
	if err != nil {
		return err
	}
	c.changedWorker(index, r.Worker)
	c.groups[r.Group] = g
	if w == nil {
		w = &worker{worker: r.Worker, group: g, ranks: map[uint32]*Rank{}, sources: map[sourceKey]uint64{}}
		c.workers[r.Worker] = w
		g.workers++
	}
	c.addRank(index, w, r, s)
	return nil
}

// Identity returns the registration without the fields that Amend can change in place. Two registrations with the same
// identity describe the same rank. Logs are replayed with this rule, so an existing field must never join or leave it.
func (r Registration) Identity() Registration {
	r.PullAddress = ""
	return r.WithoutPoolFields().WithoutProtocol15()
}

// Amend changes a registered rank in place, if r differs from it only in its maintainers, its pull address, the fields
// of pools and those that engines report. The rank keeps its incarnation, and the fields that r leaves empty, except those in Unset.
// Amend returns false if r is no such change, and then does nothing.
func (c *Catalog) Amend(index uint64, r Registration) (amended bool, err error) {
	w := c.workers[r.Worker]
	if w == nil || w.ranks[r.Rank] == nil || w.ranks[r.Rank].Discovered {
		return false, nil
	}
	old := w.ranks[r.Rank].Registration
	if r, err = r.Over(old); err != nil {
		return false, err
	}
	if r == old || r.Identity() != old.Identity() {
		return false, nil
	}
	if err := r.checkPool(); err != nil {
		return false, err
	}
	c.changedWorker(index, r.Worker)
	for _, other := range w.ranks {
		if r.Pool != "" && other.Pool != "" { // all ranks of a worker use one pool
			other.Pool = r.Pool
		}
		if other.Discovered {
			other.ModelPath = r.ModelPath
			other.UntrackedGroups = r.UntrackedGroups
			other.Capacity = r.Capacity
			other.Maintainers = r.Maintainers
			other.PullAddress = r.PullAddress
		}
	}
	w.ranks[r.Rank].Registration = r
	return true, nil
}

// Over returns r with the fields of a registered rank that Amend keeps.
func (r Registration) Over(old Registration) (Registration, error) {
	kept, err := old.without(r.Unset)
	if err != nil {
		return r, err
	}
	r.Unset = ""
	r.Pool = cmp.Or(r.Pool, kept.Pool)
	r.PoolURL = cmp.Or(r.PoolURL, old.PoolURL)
	r.PoolModel = cmp.Or(r.PoolModel, kept.PoolModel)
	r.PoolParts = cmp.Or(r.PoolParts, kept.PoolParts)
	r.PoolStandbys = cmp.Or(r.PoolStandbys, kept.PoolStandbys)
	r.PullAddress = cmp.Or(r.PullAddress, kept.PullAddress)
	r.ModelPath = cmp.Or(r.ModelPath, old.ModelPath)
	r.Capacity = cmp.Or(r.Capacity, old.Capacity)
	r.UnindexedReason = cmp.Or(r.UnindexedReason, old.UnindexedReason)
	r.Maintainers = cmp.Or(r.Maintainers, old.Maintainers)
	r.UntrackedGroups = r.UntrackedGroups || old.UntrackedGroups && r.ModelPath == old.ModelPath
	return r, nil
}

// Replace gives a rank another registration in one step, and returns the retired slots. The rank begins a new
// incarnation with a new source, and the ranks that were discovered in its old source end. The worker keeps its drains.
// Replace changes nothing if the rank has another incarnation, or another registered rank uses the new source.
func (c *Catalog) Replace(index uint64, r Registration, incarnation uint64) ([]Retired, error) {
	w := c.workers[r.Worker]
	if w == nil || w.ranks[r.Rank] == nil || w.ranks[r.Rank].Incarnation != incarnation {
		return nil, conflict("instance %s dp_rank %d has changed meanwhile", r.Worker, r.Rank)
	}
	if r.Group != w.group.key || r.BlockSize != w.group.blockSize || r.Endpoint == "" {
		return nil, fmt.Errorf("%w: a replacement needs an endpoint, and the rank's model, routing group and block size", ErrInvalid)
	}
	if err := cmp.Or(c.checkBound(r), w.checkDynamo(r), r.checkPool(), w.checkSamePool(r)); err != nil {
		return nil, err
	}
	from, to := w.ranks[r.Rank].source(), r.source()
	var ending []uint32
	for _, other := range w.sorted() {
		switch {
		case other.Rank == r.Rank || other.Discovered && other.source() == from:
			ending = append(ending, other.Rank)
		case other.source() == to: // the rank would miss what that source has read
			return nil, conflict("instance %s dp_rank %d already uses %s", r.Worker, other.Rank, r.Endpoint)
		}
	}
	s, err := w.group.acquire(Holder{Worker: r.Worker, Rank: r.Rank, Incarnation: index})
	if err != nil {
		return nil, err
	}
	c.changedWorker(index, r.Worker)
	var retired []Retired
	for _, rank := range ending {
		retired = append(retired, c.removeRank(w, rank))
	}
	c.addRank(index, w, r, s)
	return retired, nil
}

func (r Registration) source() sourceKey { return sourceKey{r.Endpoint, r.Topic} }

func (c *Catalog) addRank(index uint64, w *worker, r Registration, slot uint32) {
	w.ranks[r.Rank] = &Rank{Registration: r, Slot: slot, Incarnation: index}
	c.ranks++
	if w.sources[r.source()] == 0 {
		c.addSource(w, r.source(), index)
	}
}

func (c *Catalog) addSource(w *worker, k sourceKey, id uint64) {
	w.sources[k], c.sources[id] = id, sourceOwner{w, k}
	if Binds(k.endpoint) {
		c.bound[k] = w
	}
}

// checkBound refuses a second worker with the same topic on one bound socket, because their messages would
// be indistinguishable.
func (c *Catalog) checkBound(r Registration) error {
	if w := c.bound[sourceKey{r.Endpoint, r.Topic}]; w != nil && w.worker != r.Worker {
		return conflict("endpoint %s with topic %q already belongs to instance %s: give each pushing engine its own topic", r.Endpoint, r.Topic, w.worker)
	}
	return nil
}

// Discover adds an unregistered rank that appears in a source's batches. The rank inherits the registration of
// the source's lowest rank. Discover does nothing if the rank exists.
func (c *Catalog) Discover(index uint64, source uint64, rank uint32) error {
	w, k := c.findSource(source)
	if w == nil {
		return fmt.Errorf("%w: source %d", ErrNotFound, source)
	}
	if w.ranks[rank] != nil {
		return nil
	}
	var template *Rank
	for _, r := range w.ranks {
		if r.Endpoint == k.endpoint && r.Topic == k.topic && (template == nil || r.Rank < template.Rank) {
			template = r
		}
	}
	reg := template.Registration
	reg.Rank = rank
	s, err := w.group.acquire(Holder{Worker: w.worker, Rank: rank, Incarnation: index})
	if err != nil {
		return err
	}
	c.changedWorker(index, w.worker)
	w.ranks[rank] = &Rank{Registration: reg, Slot: s, Incarnation: index, Discovered: true}
	c.ranks++
	return nil
}

// Bigram records that engines of a group send EAGLE pages (Group.Bigram). It is idempotent.
func (c *Catalog) Bigram(index uint64, id uint32) error {
	for _, g := range c.groups {
		if g.id != id {
			continue
		}
		if !g.bigram {
			c.changed(index)
			g.bigram = true
		}
		return nil
	}
	return fmt.Errorf("%w: group %d", ErrNotFound, id)
}

// Unregistration selects what to remove. Without Group, it removes the worker from any routing group of Model
// and ignores Rank. With Group alone, it removes the whole worker. With Group and Rank, it removes that rank,
// and the worker if that was its last rank.
type Unregistration struct {
	Worker string  `msgpack:"Instance"`
	Model  string  `msgpack:"Model"`
	Group  *string `msgpack:"Group"` // routing group
	Rank   *uint32 `msgpack:"Rank"`
}

// Unregister removes a worker or a rank and returns the retired slots.
func (c *Catalog) Unregister(index uint64, u Unregistration) ([]Retired, error) {
	w := c.workers[u.Worker]
	if w == nil || w.group.key.Model != u.Model && u.Group == nil {
		return nil, notFound("instance %s not found", u.Worker)
	}
	if u.Group != nil && (GroupKey{u.Model, *u.Group}) != w.group.key {
		return nil, notFound("instance %s is registered for model=%s routing_group=%s", u.Worker, w.group.key.Model, w.group.key.RoutingGroup)
	}
	if u.Group != nil && u.Rank != nil {
		if w.ranks[*u.Rank] == nil {
			return nil, notFound("instance %s dp_rank %d not found", u.Worker, *u.Rank)
		}
		if len(w.ranks) > 1 {
			c.changedWorker(index, w.worker)
			return []Retired{c.removeRank(w, *u.Rank)}, nil
		}
	}
	c.changedWorker(index, w.worker)
	var out []Retired
	for _, r := range w.sorted() {
		out = append(out, c.removeRank(w, r.Rank))
	}
	delete(c.workers, w.worker)
	w.group.workers--
	if w.group.workers == 0 {
		delete(c.groups, w.group.key)
	}
	return out, nil
}

// Feeds returns a source's endpoint and the current incarnations of the ranks that it feeds. Both are empty
// if the source does not exist.
func (c *Catalog) Feeds(source uint64) (endpoint string, incarnations []Retired) {
	w, k := c.findSource(source)
	if w == nil {
		return "", nil
	}
	for _, r := range w.sorted() {
		if r.Endpoint == k.endpoint && r.Topic == k.topic {
			incarnations = append(incarnations, Retired{Group: w.group.id, Slot: r.Slot, Incarnation: r.Incarnation})
		}
	}
	return k.endpoint, incarnations
}

// NumRanks returns the number of ranks of all workers.
func (c *Catalog) NumRanks() int { return c.ranks }

// SourceOf returns the source that feeds a rank; 0 = there is none.
func (c *Catalog) SourceOf(worker string, rank uint32) uint64 {
	w := c.workers[worker]
	if w == nil || w.ranks[rank] == nil {
		return 0
	}
	r := w.ranks[rank]
	return w.sources[sourceKey{r.Endpoint, r.Topic}]
}

// WorkerOf returns the worker of a source.
func (c *Catalog) WorkerOf(source uint64) (worker string, ok bool) {
	w, _ := c.findSource(source)
	if w == nil {
		return "", false
	}
	return w.worker, true
}

func (c *Catalog) findSource(id uint64) (*worker, sourceKey) {
	s := c.sources[id]
	return s.worker, s.key
}

func (w *worker) sorted() []*Rank {
	out := make([]*Rank, 0, len(w.ranks))
	for _, r := range w.ranks {
		out = append(out, r)
	}
	slices.SortFunc(out, func(a, b *Rank) int { return cmp.Compare(a.Rank, b.Rank) })
	return out
}

func (c *Catalog) removeRank(w *worker, rank uint32) Retired {
	r := w.ranks[rank]
	delete(w.ranks, rank)
	c.ranks--
	k := sourceKey{r.Endpoint, r.Topic}
	if !slices.ContainsFunc(w.sorted(), func(o *Rank) bool { return o.Endpoint == k.endpoint && o.Topic == k.topic }) {
		delete(c.sources, w.sources[k])
		delete(c.bound, k)
		delete(w.sources, k)
	}
	return w.group.retire(r.Slot)
}

// commandError has the exact message that the HTTP contract requires, and wraps a sentinel error.
type commandError struct {
	kind error
	text string
}

func (e *commandError) Error() string { return e.text }
func (e *commandError) Unwrap() error { return e.kind }

func conflict(format string, a ...any) error {
	return &commandError{ErrConflict, fmt.Sprintf(format, a...)}
}

func notFound(format string, a ...any) error {
	return &commandError{ErrNotFound, fmt.Sprintf(format, a...)}
}
