package query

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/shard"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// Node is the part of server.Cluster that a search uses.
type Node interface {
	View() *catalog.View
	Layout() shard.Layout
	Bigram(group uint32) bool
}

// Searcher performs the index reads of one request at a time. It is not safe for concurrent use.
type Searcher interface {
	// Begin starts a request. Its reads share one deadline and are canceled with ctx.
	Begin(ctx context.Context)
	// ScoreSets replaces out[i] by the final scores of reads[i], in one round. Pin then covers all of them.
	ScoreSets(reads []indexer.Read, out []indexer.Sets)
	// Only explanations read block by block. See indexer.Reader.
	AppendPath(dst []uint64, q indexer.SequenceQuery) []uint64
	Explain(q indexer.Query, slot indexer.Slot, dst []indexer.BlockState) []indexer.BlockState
	// OnWait sets a function that the querying goroutine calls before each wait for other nodes.
	OnWait(func())
	// ReadFrom reports whether the request may have used the replicas of a node.
	ReadFrom(node string) bool
	// Pin returns the shard map index at which the latest read was served. Node.View has reached that index.
	// A slot in the result belongs to the incarnation that holds it in a view taken after the read, provided
	// that the incarnation began at or before the pin. Otherwise the slot must not be credited.
	Pin() uint64
	// Marks ends the request and reports what its results may lack, without the text of Missing. An error means that
	// the results must not be used: they are stale, and the node is configured to refuse stale reads.
	Marks() (indexer.Completeness, error)
	// AppendMissing appends that text for the latest request. Only clients that read text pay for it.
	AppendMissing(dst []string) []string
	// Close releases the index reader.
	Close()
}

// Completeness describes what a response may lack (guarantee 3: incomplete responses are marked).
type Completeness struct {
	// Partial is set if part of the cluster did not respond, or a credited stream is behind. Missing lists the
	// causes.
	Partial bool
	Missing []string
	// Stale is set if this node, or an owner that it read from, cannot confirm that its shard map is current.
	// MapAge is an upper bound on the age of that map; 0 = unknown.
	Stale  bool
	MapAge time.Duration
	// EventsLost has the ranks that are known to have missed events.
	EventsLost api.EventsLost
}

// Borrower is the request that has borrowed a Scorer.
type Borrower interface {
	// BeforeWait frees what the request does not need while it waits for other nodes. Its prompt is hashed by then.
	BeforeWait()
}

// Scorer is a Searcher with the scratch memory of one query. Between Pool.Acquire and Release it belongs to that
// query's goroutine.
type Scorer struct {
	Searcher

	request Borrower
	node    Node
	names   *Names

	locals    []uint64          // backs the prompt's paths
	selection indexer.Selection // top_k and candidates, as slots
	reads     [maxPaths]indexer.Read
	results   [maxPaths]indexer.Sets
	common    indexer.SlotSet // see findCommon
	alike     indexer.SlotSet // scratch
	table     indexer.Table   // scratch
	found     Result
	behind    behind   // reasons to mark the response partial
	keys      []uint64 // scratch for sequence hashes and selection keys
	hinted    []Place  // ranks whose scores a peer's dump raised

	uncommitted *catalog.Uncommitted // see Begin
	counted     bool                 // the request is evidence of which ranks the clients' prompts match

	longest int // the most blocks of any prompt, for which the buffers have grown
}

// Begin starts a request. The backlogs that can affect it make its response partial. uncommitted holds
// the doubts that routers report, which the catalog lacks.
func (s *Scorer) Begin(ctx context.Context, backlogs []api.Backlog, uncommitted *catalog.Uncommitted) {
	s.uncommitted = uncommitted
	s.counted = !indexer.Uncounted(ctx)
	s.behind.backlogs = backlogs
	s.behind.lost = api.EventsLost{}
	s.Searcher.Begin(ctx)
}

// NoteBehind makes the response partial, because it credits a rank whose stream is behind.
func (s *Scorer) NoteBehind(instance string, rank uint32, condition catalog.Condition) {
	s.behind.add(instance, rank, condition)
}

// End ends the request, and reports what its results may lack. After an error they must not be used.
// Completeness.Missing stays empty unless withText is set.
func (s *Scorer) End(withText bool) (Completeness, error) {
	read, err := s.Marks()
	m := Completeness{Partial: read.Partial, Stale: read.Stale, MapAge: read.MapAge}
	if err != nil {
		return m, err
	}
	s.behind.mark(&m, s.Searcher)
	if !withText {
		return m, nil
	}
	if read.Partial {
		m.Missing = s.AppendMissing(nil)
	}
	m.Missing = s.behind.appendMissing(m.Missing)
	return m, nil
}

const (
	// maxSpareHashes bounds the buffer of an idle scorer beyond PoolConfig.Concurrency scorers.
	maxSpareHashes = 16 << 10
	// maxIdleHashes bounds the buffers of the others.
	maxIdleHashes = 160 << 10
)

// PoolConfig is the configuration of a Pool.
type PoolConfig struct {
	Node        Node
	Names       *Names
	NewSearcher func() Searcher
	Concurrency int // how many queries run at the same time
}

// Pool lends scorers to admitted queries. It is safe for concurrent use.
type Pool struct {
	cfg PoolConfig

	mu   sync.Mutex
	idle []*Scorer // the last is reused first, while its memory is in the CPU caches
}

// NewPool returns a pool without scorers. It makes them on demand.
func NewPool(cfg PoolConfig) *Pool { return &Pool{cfg: cfg} }

// Acquire returns a scorer for a request.
func (p *Pool) Acquire(r Borrower) (s *Scorer) {
	p.mu.Lock()
	if last := len(p.idle) - 1; last >= 0 {
		s = p.idle[last]
		p.idle = slices.Delete(p.idle, last, last+1)
	}
	p.mu.Unlock()
	if s == nil {
		s = p.newScorer()
	}
	s.request = r
	return s
}

func (p *Pool) newScorer() *Scorer {
	s := &Scorer{Searcher: p.cfg.NewSearcher(), node: p.cfg.Node, names: p.cfg.Names}
	s.OnWait(func() { s.request.BeforeWait() })
	return s
}

// Release takes a scorer back. Its result becomes invalid.
func (p *Pool) Release(s *Scorer) {
	s.behind.reset()
	s.request = nil
	hashes := max(s.longest, cap(s.locals))
	p.mu.Lock()
	keep := hashes <= maxSpareHashes || hashes <= maxIdleHashes && len(p.idle) < p.cfg.Concurrency
	if keep {
		p.idle = append(p.idle, s)
	}
	p.mu.Unlock()
	if !keep {
		s.Close()
	}
}

// Close closes the scorers. All must have been released.
func (p *Pool) Close() {
	for _, s := range p.idle {
		s.Close()
	}
	p.idle = nil
}
