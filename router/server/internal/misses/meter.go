package misses

import (
	"cmp"
	"context"
	"maps"
	"math"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/zeebo/xxh3"
	"golang.org/x/time/rate"

	"github.com/kvcluster/kvcluster/indexer/metric"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/server/internal/reports"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

const (
	batchEvery  = time.Second
	reportEvery = 5 * batchEvery
	// upkeepEvery is the period in which a keeper also reports idle models, measures busy ones' caches and ages histories.
	upkeepEvery = 6 * reportEvery
	// reportTTL allows for one lost report.
	reportTTL = 2*upkeepEvery + reportEvery
)

// A keeper's models share historyPerNode blocks, each of which takes less than 100 bytes.
const (
	historyPerNode       = 1 << 17
	minBlocks, maxBlocks = 512, 1 << 15
)

// maxInbox bounds the batches that wait for the goroutine of Run.
const maxInbox = 1 << 14

// Node is the node that a Meter runs on.
type Node interface {
	// Keepers returns this node's name, and the live members that can measure. There are none during an upgrade.
	Keepers() (self string, all []string)
	// SendToKeeper has another member call Meter.Receive. It must not wait.
	SendToKeeper(name string, body []byte)
	View() *catalog.View
}

// Meter is one node's part in the measurement. It is safe for concurrent use.
type Meter struct {
	node   Node
	fills  func() map[catalog.GroupKey]Fill
	routed func() map[catalog.GroupKey]reports.ModelTokens

	observers atomic.Pointer[map[uint32]*observer] // by group ID; replaced under mu
	frequent  frequentBlocks
	follower  *follower
	kept      map[catalog.GroupKey]*model // belongs to the goroutine of Run

	sketchBudget *rate.Limiter
	sketches     sketchReader

	mu      sync.Mutex
	inbox   []batch
	reports map[catalog.GroupKey]report       // of all keepers
	counted map[catalog.GroupKey]api.Outcomes // of this one
}

// New returns a meter. fills describes each model's caches, and routed returns what routers have reported since its
// last call.
func New(node Node, fills func() map[catalog.GroupKey]Fill, routed func() map[catalog.GroupKey]reports.ModelTokens, probe Probe) *Meter {
	m := &Meter{
		node:    node,
		fills:   fills,
		routed:  routed,
		kept:    map[catalog.GroupKey]*model{},
		reports: map[catalog.GroupKey]report{},
		counted: map[catalog.GroupKey]api.Outcomes{},
	}
	m.follower = newFollower(probe, m.observerOf)
	m.sketchBudget = newSketchBudget()
	m.observers.Store(&map[uint32]*observer{})
	return m
}

// Observe counts a query. It does not keep q.
func (m *Meter) Observe(q *Query) { m.observerOf(q).observe(q, &m.frequent, m.sketchBudget) }

func (m *Meter) observerOf(q *Query) *observer {
	if o := (*m.observers.Load())[q.Group.ID]; o != nil {
		return o
	}
	return m.addObserver(q.Group)
}

func (m *Meter) addObserver(g *catalog.Group) *observer {
	_, members := m.node.Keepers()
	m.mu.Lock()
	defer m.mu.Unlock()
	all := maps.Clone(*m.observers.Load())
	if all[g.ID] == nil {
		o := newObserver(g, m.reports[g.Key].Level, len(all)+1)
		o.following = following{follower: m.follower, delay: minFollowDelay}
		o.limitSamples(len(all)+1, len(members))
		o.following.earn(math.Inf(1), len(all)+1)
		all[g.ID] = o
		m.observers.Store(&all)
	}
	return all[g.ID]
}

// Receive takes a message from another node.
func (m *Meter) Receive(body []byte) error {
	received, err := decodeMessage(body)
	if err == nil {
		m.deliver(&received)
	}
	return err
}

func (m *Meter) deliver(received *message) {
	now := time.Now()
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, b := range received.Batches {
		if len(m.inbox) < maxInbox {
			b.ended = now
			m.inbox = append(m.inbox, b)
		}
	}
	for _, r := range received.Reports {
		r.received = now
		m.reports[r.key()] = r
	}
}

func (r *report) key() catalog.GroupKey {
	return catalog.GroupKey{Model: r.Model, RoutingGroup: r.Group}
}

// Run exchanges batches and reports until ctx ends.
func (m *Meter) Run(ctx context.Context) {
	var running sync.WaitGroup
	defer running.Wait()
	running.Go(func() { m.follower.run(ctx) })
	ticker := time.NewTicker(batchEvery)
	defer ticker.Stop()
	for elapsed := batchEvery; ; elapsed += batchEvery {
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
		}
		upkeep := elapsed%upkeepEvery == 0
		m.sendBatches(upkeep)
		m.classify()
		if upkeep {
			m.forget()
		}
		if elapsed%reportEvery == 0 && len(m.kept) > 0 {
			m.sendReports(upkeep)
		}
	}
}

func seedOf(key catalog.GroupKey) uint64 {
	return xxh3.HashStringSeed(key.Model, xxh3.HashString(key.RoutingGroup))
}

// keeperOf chooses by rendezvous hashing, so that a change of the members moves few models.
func keeperOf(key catalog.GroupKey, keepers []string) (keeper string, ok bool) {
	seed := seedOf(key)
	highest := uint64(0)
	for _, name := range keepers {
		if score := mix(xxh3.HashStringSeed(name, seed)); score >= highest {
			highest = score
			keeper = name
		}
	}
	return keeper, len(keepers) > 0
}

func (m *Meter) send(self, to string, out *message) {
	if to == self {
		m.deliver(out)
	} else {
		m.node.SendToKeeper(to, out.encode())
	}
}

func (m *Meter) sendBatches(dropIdle bool) {
	batches := m.takeBatches(dropIdle)
	if len(batches) == 0 {
		return
	}
	self, keepers := m.node.Keepers()
	observers := *m.observers.Load()
	for _, o := range observers {
		o.limitSamples(len(observers), len(keepers))
	}
	byKeeper := map[string][]batch{}
	for _, b := range batches {
		if keeper, ok := keeperOf(b.key(), keepers); ok {
			byKeeper[keeper] = append(byKeeper[keeper], b)
		}
	}
	for keeper, batches := range byKeeper {
		m.send(self, keeper, &message{Batches: batches})
	}
}

// takeBatches returns the batches that are not empty. An observer is idle if it has had none since the last dropIdle.
func (m *Meter) takeBatches(dropIdle bool) (batches []batch) {
	m.mu.Lock()
	defer m.mu.Unlock()
	all := *m.observers.Load()
	for _, o := range all {
		r, known := m.reports[o.group.Key]
		if b := o.take(r.Level, known, len(all)); b.Totals.Queries+b.Totals.Sought > 0 || len(b.Found) > 0 {
			o.used = true
			batches = append(batches, b)
		}
	}
	if dropIdle {
		used := map[uint32]*observer{}
		for id, o := range all {
			if o.used {
				o.used = false
				used[id] = o
			}
		}
		m.observers.Store(&used)
	}
	return batches
}

func (m *Meter) historyLimit() int {
	return min(max(historyPerNode/max(len(m.kept), 1), minBlocks), maxBlocks)
}

func (m *Meter) classify() {
	m.mu.Lock()
	batches := m.inbox
	m.inbox = nil
	m.mu.Unlock()
	for i := range batches {
		b := &batches[i]
		m.keep(b.key(), b.BlockSize, b.ended).accept(b, b.ended)
		m.sketches.accept(b)
	}
	m.takeRouted()
	m.inspectCaches()
	now := time.Now()
	for _, kept := range m.kept {
		kept.classify(m.historyLimit(), now)
	}
	m.sketches.classify(m.kept, now)
}

// keep returns a model, which begins anew if its block size has changed.
func (m *Meter) keep(key catalog.GroupKey, blockSize uint32, now time.Time) *model {
	if kept := m.kept[key]; kept == nil || kept.blockSize != blockSize {
		m.kept[key] = newModel(blockSize, now)
		m.mu.Lock()
		_, m.kept[key].takenOver = m.reports[key]
		m.mu.Unlock()
	}
	return m.kept[key]
}

// takeRouted passes the routers' counts to this keeper's models. Every node receives all of them.
func (m *Meter) takeRouted() {
	routed := m.routed()
	if len(routed) == 0 {
		return
	}
	now, view := time.Now(), m.node.View()
	self, keepers := m.node.Keepers()
	for key, tokens := range routed {
		g, exists := view.Group(key)
		if keeper, ok := keeperOf(key, keepers); exists && ok && keeper == self {
			m.keep(key, g.BlockSize, now).acceptRouted(tokens, now)
		}
	}
}

// inspectCaches measures all models if one needs it, because that asks every node about every rank.
func (m *Meter) inspectCaches() {
	if len(m.kept) == 0 {
		return
	}
	now, view := time.Now(), m.node.View()
	needed := false
	for key, kept := range m.kept {
		if g, ok := view.Group(key); ok {
			kept.follow(g, now)
		}
		needed = needed || kept.needsFill(now)
	}
	if needed {
		fills := m.fills()
		for key, kept := range m.kept {
			kept.setFill(fills[key], now)
		}
	}
}

// forget drops the models that have gone, have been idle for a whole history, or have moved to another keeper.
func (m *Meter) forget() {
	now := time.Now()
	view := m.node.View()
	self, keepers := m.node.Keepers()
	for key, kept := range m.kept {
		_, exists := view.Group(key)
		keeper, _ := keeperOf(key, keepers)
		if idle := now.Sub(kept.lastQuery); !exists || idle > maxHistory || keeper != self && idle > upkeepEvery {
			delete(m.kept, key)
		} else {
			kept.age(m.historyLimit(), now)
		}
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	maps.DeleteFunc(m.reports, func(_ catalog.GroupKey, r report) bool { return now.Sub(r.received) > reportTTL })
	maps.DeleteFunc(m.counted, func(key catalog.GroupKey, _ api.Outcomes) bool { return m.kept[key] == nil })
}

func (m *Meter) sendReports(upkeep bool) {
	now := time.Now()
	self, keepers := m.node.Keepers()
	var out message
	for key, kept := range m.kept {
		keeper, _ := keeperOf(key, keepers)
		active := now.Sub(kept.lastNews) < reportEvery+settle
		if keeper != self || !active && !upkeep {
			continue
		}
		r := kept.report(now)
		r.Model = key.Model
		r.Group = key.RoutingGroup
		r.Node = self
		out.Reports = append(out.Reports, r)
		m.mu.Lock()
		m.counted[key] = kept.counted
		m.mu.Unlock()
	}
	if len(out.Reports) > 0 {
		for _, name := range keepers {
			m.send(self, name, &out)
		}
	}
}

// Misses returns the figures of the models that exist, as their current keepers have reported them.
func (m *Meter) Misses() api.Misses {
	out := api.Misses{Models: []api.ModelMisses{}}
	_, keepers := m.node.Keepers()
	m.mu.Lock()
	all := slices.Collect(maps.Values(m.reports))
	m.mu.Unlock()
	if len(all) == 0 {
		return out
	}
	view := m.node.View()
	for _, r := range all {
		_, exists := view.Group(r.key())
		if keeper, _ := keeperOf(r.key(), keepers); exists && keeper == r.Node && r.PromptTokens > 0 {
			age := seconds(time.Since(r.received))
			r.IdleSeconds += age
			r.HistorySeconds += age
			out.Models = append(out.Models, advise(r))
		}
	}
	slices.SortFunc(out.Models, func(a, b api.ModelMisses) int {
		return cmp.Or(cmp.Compare(a.Model, b.Model), cmp.Compare(a.Group, b.Group))
	})
	return out
}

// CollectMetrics implements metric.Source. A model's series are on its keeper alone, so that they can be summed.
func (m *Meter) CollectMetrics(out metric.Sink) {
	m.mu.Lock()
	counted := maps.Clone(m.counted)
	m.mu.Unlock()
	if len(counted) == 0 {
		return
	}
	for key, tokens := range counted {
		for outcome, n := range tokens.All {
			out.Counter("kvcluster_prompt_tokens_total", "Queried tokens of the models that this node measures, by what the best worker had of them.",
				uint64(n), "model", key.Model, "routing_group", key.RoutingGroup, "outcome", outcome)
		}
	}
	self, _ := m.node.Keepers()
	for _, x := range m.Misses().Models {
		if x.Node != self || isIdle(&x) {
			continue
		}
		out.Gauge("kvcluster_miss_cause", "1 for the main cause of a model's recent misses.",
			1, "model", x.Model, "routing_group", x.Group, "cause", x.Cause)
		out.Gauge("kvcluster_miss_rise", "A model's missed share over its usual one, once it has risen, and otherwise 0.",
			x.MissRise, "model", x.Model, "routing_group", x.Group, "cause", x.Cause)
		if x.MaybeHeld > 0.5 && !x.Collapsed { // the rates are only lower bounds
			continue
		}
		out.Gauge("kvcluster_hit_rate", "Share of a model's recent prompt tokens that the chosen workers held.",
			x.HitRate, "model", x.Model, "routing_group", x.Group)
		for _, p := range append(x.Curve, api.CapacityRate{Capacity: math.Inf(1), HitRate: x.Unlimited}) {
			capacity := strconv.FormatFloat(p.Capacity, 'g', -1, 64)
			out.Gauge("kvcluster_hit_rate_by_capacity", "Best possible hit rate of a model's recent prompts, with a multiple of today's caches.",
				p.HitRate, "model", x.Model, "routing_group", x.Group, "capacity", capacity)
		}
	}
}
