package misses

import (
	"container/list"
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/indexer/blockhash"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/server/internal/reports"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

const blockSize = 16

// cache is an engine's prefix cache. It evicts the least recently used block, and a prompt's last block first.
type cache struct {
	order    list.List
	blocks   map[uint64]*list.Element
	evicting bool
	resets   uint64
}

func (c *cache) match(chain []uint64) (n int) {
	for n < len(chain) && c.blocks[chain[n]] != nil {
		n++
	}
	return n
}

func (c *cache) store(chain []uint64, capacity int) {
	for i := len(chain) - 1; i >= 0; i-- {
		if e := c.blocks[chain[i]]; e != nil {
			c.order.MoveToFront(e)
		} else {
			c.blocks[chain[i]] = c.order.PushFront(chain[i])
		}
	}
	for len(c.blocks) > capacity {
		delete(c.blocks, c.order.Remove(c.order.Back()).(uint64))
		c.evicting = true
	}
}

// content is a block, and the number of equal ones right before it.
type content struct{ hash, repeats uint64 }

// fleet is the engines of one model. It knows every block's true outcome.
type fleet struct {
	capacity     int // of each engine
	ignoreScores bool
	caches       []*cache
	offered      *cache // if set, the only candidate
	turn         int
	matches      []int    // of the latest prompt
	reply        []uint64 // that the engine generates for the next prompt, and caches

	chains           map[uint64]bool
	contents         map[content]bool
	truth            api.Outcomes // in blocks
	elsewhere, total float64
}

func newFleet(engines, capacity int) *fleet {
	f := &fleet{capacity: capacity, chains: map[uint64]bool{}, contents: map[content]bool{}, matches: make([]int, engines)}
	for range engines {
		f.caches = append(f.caches, &cache{blocks: map[uint64]*list.Element{}})
	}
	return f
}

// CountHolders implements Holders.
func (f *fleet) CountHolders(position int) (n int, few bool) {
	for _, matched := range f.matches {
		if matched > position {
			n++
		}
	}
	return n, 2*n <= len(f.matches)
}

// serve routes a prompt to the best engine, or in turn if that gains little, and returns the longest match.
func (f *fleet) serve(prompt []uint64) uint32 {
	computed := blockhash.AppendSequence(nil, slices.Concat(prompt, f.reply))
	chain := computed[:len(prompt)]
	f.turn = (f.turn + 1) % len(f.caches)
	best := f.turn
	for i, c := range f.caches {
		f.matches[i] = c.match(chain)
		if f.offered == c {
			f.turn = i
			best = i
		} else if f.offered != nil {
			f.matches[i] = 0
		}
	}
	for i, matched := range f.matches {
		if matched > f.matches[best] {
			best = i
		}
	}
	chosen := best
	if f.ignoreScores || f.matches[best]-f.matches[f.turn] < len(prompt)/10 {
		chosen = f.turn
	}
	f.caches[chosen].store(computed, f.capacity)

	f.total += float64(len(prompt))
	f.elsewhere += float64(f.matches[best] - f.matches[chosen])
	contents := make([]content, len(prompt))
	for i, hash := range prompt {
		contents[i].hash = hash
		if i > 0 && hash == prompt[i-1] {
			contents[i].repeats = contents[i-1].repeats + 1
		}
		switch {
		case i < f.matches[best]:
			f.truth.Device++
		case f.chains[chain[i]]:
			f.truth.Evicted++
		case f.contents[contents[i]]:
			f.truth.ChangedPrefix++
		default:
			f.truth.New++
		}
	}
	for _, hash := range computed {
		f.chains[hash] = true
	}
	for _, c := range contents {
		f.contents[c] = true
	}
	return uint32(f.matches[best])
}

func (f *fleet) resetTruth() {
	f.truth = api.Outcomes{}
	f.elsewhere = 0
	f.total = 0
}

// site is a cluster of meters in virtual time.
type site struct {
	t       testing.TB
	catalog *catalog.Catalog
	rng     *rand.Rand
	meters  []*Meter

	mu     sync.Mutex
	index  uint64
	alive  []string
	fleets map[catalog.GroupKey]*fleet
	routed []map[catalog.GroupKey]reports.ModelTokens // by node, until it takes them
}

type siteNode struct {
	*site
	name string
}

func (n siteNode) Keepers() (string, []string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.name, n.alive
}

func (n siteNode) SendToKeeper(name string, body []byte) {
	if err := n.meters[name[1]-'0'].Receive(body); err != nil {
		n.t.Error(err)
	}
}

func (s *site) View() *catalog.View {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.catalog.View()
}

func newSite(t testing.TB, nodes int) *site {
	s := &site{t: t, catalog: catalog.New(), rng: rand.New(rand.NewPCG(1, 2)), fleets: map[catalog.GroupKey]*fleet{}}
	for i := range nodes {
		name := fmt.Sprint("n", i)
		s.alive = append(s.alive, name)
		s.routed = append(s.routed, map[catalog.GroupKey]reports.ModelTokens{})
		takeRouted := func() map[catalog.GroupKey]reports.ModelTokens { return s.takeRouted(i) }
		s.meters = append(s.meters, New(siteNode{s, name}, s.fills, takeRouted, s.probe))
	}
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	for _, m := range s.meters {
		running.Go(func() { m.Run(ctx) })
		time.Sleep(batchEvery / 3) // the nodes' batches overlap
	}
	t.Cleanup(func() {
		cancel()
		running.Wait()
	})
	return s
}

func (s *site) fills() map[catalog.GroupKey]Fill {
	s.mu.Lock()
	defer s.mu.Unlock()
	fills := map[catalog.GroupKey]Fill{}
	for key, f := range s.fleets {
		fill := Fill{Ranks: map[RankID]RankFill{}}
		for i, c := range f.caches {
			blocks := uint64(len(c.blocks))
			fill.Blocks += blocks
			fill.Evicting = fill.Evicting || c.evicting
			fill.Ranks[RankID{Incarnation: uint64(i)}] = RankFill{Known: true, Blocks: blocks, Resets: c.resets}
		}
		fills[key] = fill
	}
	return fills
}

func (s *site) takeRouted(node int) map[catalog.GroupKey]reports.ModelTokens {
	s.mu.Lock()
	defer s.mu.Unlock()
	taken := s.routed[node]
	s.routed[node] = map[catalog.GroupKey]reports.ModelTokens{}
	return taken
}

// route passes a router's report to all nodes.
func (s *site) route(model string, tokens reports.ModelTokens) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, sums := range s.routed {
		sum := sums[keyOf(model)]
		sum.Add(tokens)
		sums[keyOf(model)] = sum
	}
}

// routeEachSecond repeats a report for a time.
func (s *site) routeEachSecond(model string, tokens reports.ModelTokens, d time.Duration) {
	for at := time.Duration(0); at < d; at += time.Second {
		time.AfterFunc(at, func() { s.route(model, tokens) })
	}
}

func (s *site) probe(_ context.Context, q *Query) (held uint32) {
	chain := q.Hashes
	if !q.Sequence {
		chain = blockhash.AppendSequence(nil, chain)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, c := range s.fleets[q.Group.Key].caches {
		held = max(held, uint32(c.match(chain)))
	}
	return held
}

func keyOf(model string) catalog.GroupKey {
	return catalog.GroupKey{Model: model, RoutingGroup: "default"}
}

func (s *site) add(model string, f *fleet) *fleet {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.index++
	r := catalog.Registration{Worker: model, Group: keyOf(model), BlockSize: blockSize, Endpoint: fmt.Sprint("tcp://engine:", s.index)}
	if err := s.catalog.Register(s.index, r); err != nil {
		s.t.Fatal(err)
	}
	s.fleets[keyOf(model)] = f
	return f
}

func (s *site) learn(model string, traits catalog.Traits) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.index++
	g, _ := s.catalog.View().Group(keyOf(model))
	if err := s.catalog.Learn(s.index, g.ID, traits); err != nil {
		s.t.Fatal(err)
	}
}

// query serves a prompt, and shows it to a random live node after edit has changed it.
func (s *site) query(model string, prompt []uint64, edit func(*Query)) {
	g, _ := s.View().Group(keyOf(model))
	s.mu.Lock()
	f := s.fleets[keyOf(model)]
	best := f.serve(prompt)
	node := s.alive[s.rng.IntN(len(s.alive))]
	s.mu.Unlock()
	q := Query{Group: g, Hashes: prompt, Held: [numTiers]uint32{best, best, best, best}, Holders: f}
	if edit != nil {
		edit(&q)
	}
	s.meters[node[1]-'0'].Observe(&q)
}

// ask shows a prompt to a random node, and lets no engine serve it.
func (s *site) ask(model string, prompt []uint64) (held uint32) {
	g, _ := s.View().Group(keyOf(model))
	q := Query{Group: g, Hashes: prompt}
	held = s.probe(s.t.Context(), &q)
	q.Held = [numTiers]uint32{held, held, held, held}
	s.meters[s.rng.IntN(len(s.meters))].Observe(&q)
	return held
}

// find returns what the last live node says about a model.
func (s *site) find(model string) api.ModelMisses {
	s.t.Helper()
	for _, m := range s.meters[s.alive[len(s.alive)-1][1]-'0'].Misses().Models {
		if m.Model == model {
			return m
		}
	}
	s.t.Fatalf("no figures of %s", model)
	return api.ModelMisses{}
}

// chats generates interleaved conversations, in blocks.
type chats struct {
	open, turns   int  // at a time, and in each
	system, turn  int  // blocks of the system prompt, and the mean of a turn
	stamped       bool // the third block of the system prompt differs in every request
	reply         int  // blocks, which the next turn repeats
	lastReply     []uint64
	rng           *rand.Rand
	conversations [][]uint64
	left          []int
}

func (c *chats) blocks(dst []uint64, n int) []uint64 {
	for range n {
		dst = append(dst, c.rng.Uint64())
	}
	return dst
}

func (c chats) begin(seed uint64) *chats {
	c.rng = rand.New(rand.NewPCG(seed, 3))
	system := c.blocks(nil, c.system)
	for range c.open {
		c.conversations = append(c.conversations, system[:c.system:c.system])
		c.left = append(c.left, 1+c.rng.IntN(c.turns))
	}
	return &c
}

func (c *chats) next() []uint64 {
	i := c.rng.IntN(c.open)
	if c.left[i] == 0 {
		c.conversations[i] = c.conversations[i][:c.system:c.system]
		c.left[i] = c.turns
	}
	c.left[i]--
	c.conversations[i] = c.blocks(c.conversations[i], c.turn/2+c.rng.IntN(c.turn+1))
	prompt := append([]uint64{}, c.conversations[i]...)
	c.lastReply = c.blocks(nil, c.reply)
	c.conversations[i] = append(c.conversations[i], c.lastReply...)
	if c.stamped {
		prompt[2] = c.rng.Uint64()
	}
	return prompt
}
