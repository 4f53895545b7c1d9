package releasebench

import (
	"cmp"
	"errors"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/chaos/bench/pacedfleet"
)

// Models selects the lines of modelsRow or queriesRow. Zero values select the defaults.
type Models struct {
	Kinds    []string
	Dialects []string // and events
	Nodes    []int
	Workers  []int
	Capacity int           // device blocks of one worker
	Window   time.Duration // the least CPU time of one run of queries
}

const (
	modelsRow = "models"
	// events is selected like a dialect.
	events = "events"

	chunkBlocks = 4
	// minCapacity holds one conversation and a part of another.
	minCapacity, maxCapacity = 512, 1 << 16
	maxNodes, maxWorkers     = 16, 4000
)

// kind is a kind of model, or a feature of its engine.
type kind struct {
	name       string
	engine     pacedfleet.Engine
	host, disk bool
	// replaced fleets had half of their workers replaced at random.
	replaced, ownFirstBlocks bool
	doubtEvery               int // see pacedfleet.Config
	// allDialects is set for the plain kind and for those with the most to report.
	allDialects bool
}

var kinds = []kind{
	{name: "full", allDialects: true},
	{name: "window", engine: pacedfleet.Engine{Group: pacedfleet.Window}},
	{name: "mamba", engine: pacedfleet.Engine{Group: pacedfleet.Mamba}},
	{name: "window-all", engine: pacedfleet.Engine{Group: pacedfleet.WindowAll}},
	{name: "tiers", host: true, disk: true, allDialects: true},
	{name: "window-host", engine: pacedfleet.Engine{Group: pacedfleet.Window}, host: true, allDialects: true},
	{name: "chunks", engine: pacedfleet.Engine{Chunk: chunkBlocks}, host: true},
	{name: "images", engine: pacedfleet.Engine{Images: true}},
	{name: "lookahead", engine: pacedfleet.Engine{Lookahead: 3}},
	{name: "adapter", engine: pacedfleet.Engine{Adapter: "support-agent"}},
	{name: "doubts", doubtEvery: 1, allDialects: true},
	{name: "doubts-half", doubtEvery: 2}, // the most names in a response
}

func (m *Models) validate(forQueries bool) error {
	knownKinds, extra, workers := kinds, events, maxWorkers
	if forQueries {
		knownKinds, extra, workers = queriesKinds, routerClient, maxQueriesWorkers
	}
	return errors.Join(
		bench.Among("kind", bench.Map(knownKinds, func(k kind) string { return k.name }), m.Kinds...),
		bench.Among("dialect", append(dialectNames(), extra), m.Dialects...),
		bench.Within("--nodes", 1, maxNodes, m.Nodes...),
		bench.Within("--workers", sampledWorkers, workers, m.Workers...),
		bench.Within("--capacity", minCapacity, maxCapacity, cmp.Or(m.Capacity, minCapacity)),
		bench.Within("--window", 0, time.Hour, m.Window),
	)
}

func dialectNames() []string { return bench.Map(dialects, func(d dialect) string { return d.name }) }

func (m *Models) setDefaults(quick bool) {
	m.Nodes = sortedOr(m.Nodes, 1, 3)
	if quick {
		m.Workers = sortedOr(m.Workers, 10)
		m.Window = cmp.Or(m.Window, time.Millisecond)
	}
	m.Workers = sortedOr(m.Workers, 200, 2000)
	m.Window = cmp.Or(m.Window, 100*time.Millisecond)
	m.Capacity = cmp.Or(m.Capacity, minCapacity)
}

func sortedOr(values []int, defaults ...int) []int {
	if len(values) == 0 {
		return defaults
	}
	return slices.Compact(slices.Sorted(slices.Values(values)))
}

func (m *Models) kinds() []kind {
	return slices.DeleteFunc(slices.Clone(kinds), func(k kind) bool { return !bench.Selects(m.Kinds, k.name) })
}

// selects reports whether a kind has a line for a dialect, or for events.
func (m *Models) selects(k kind, name string) bool {
	if len(m.Dialects) > 0 {
		return slices.Contains(m.Dialects, name)
	}
	// The smallest responses hide the least of a read's cost.
	return k.allDialects || slices.Contains([]string{events, top, compact}, name)
}

// fleet returns small caches, so that many fleets load in minutes. One worker has large ones, for long prompts.
func (m *Models) fleet(k kind, workers int) pacedfleet.Config {
	c := pacedfleet.Config{Workers: workers, Large: 1, PromptBlocks: 96, Turns: 3, Batches: 5, Capacity: m.Capacity, Engine: k.engine}
	c.DoubtEvery = k.doubtEvery
	c.OwnFirstBlocks = k.ownFirstBlocks
	half := m.Capacity / 2 / chunkBlocks * chunkBlocks
	if k.host {
		c.HostCapacity = 3 * half
	}
	if k.disk {
		c.DiskCapacity = 4 * half
	}
	return c
}
