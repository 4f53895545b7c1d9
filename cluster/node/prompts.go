package node

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/vmihailenco/msgpack/v5"

	"github.com/kvcluster/kvcluster/cluster/member"
	"github.com/kvcluster/kvcluster/cluster/stream"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/router/server"
)

// methodPrompts takes []indexer.GroupID and returns []stream.Prompt, in msgpack.
const methodPrompts = "node.prompts"

const (
	// sampleFor is how long a group is sampled after an ingest node asked for its prompts.
	sampleFor = 5 * time.Second
	// A node copies sampleTokens per sampleWindow, plus one prompt of at most maxPromptTokens.
	sampleWindow    = 50 * time.Millisecond
	sampleTokens    = 1 << 15
	maxPromptTokens = 1 << 17
	// sampleOverhead is charged per prompt, in tokens, so that short prompts are bounded too.
	sampleOverhead = 256
	// maxSampledName excludes prompts whose adapter name or salt would dominate a sample.
	maxSampledName = 512
	// promptPeers is the number of other nodes asked per round.
	promptPeers    = 3
	promptsTimeout = 250 * time.Millisecond
)

// sampler keeps recent query prompts of the groups in which some stream is healing. While
// none is, a query costs it two atomic loads, and routers send hashes.
type sampler struct {
	armed atomic.Bool // false while no group is sampled; written under mu
	// wanted is a copy of mu.until that needs no lock. It is set before armed.
	wanted atomic.Pointer[map[indexer.GroupID]time.Time]
	mu     struct {
		sync.Mutex                               // guards the fields below
		until      map[indexer.GroupID]time.Time // when sampling ends, per group
		recent     []stream.Prompt               // oldest first
		tokens     int                           // total sampleCost of recent
		count      uint64                        // number of prompts ever kept
		cursors    map[string]uint64             // per requesting node, count at its previous take
		window     time.Time                     // start of the current sampleWindow
		spent      int                           // sampleCost charged in the current window
	}
}

func sampleCost(p stream.Prompt) int { return len(p.Tokens) + sampleOverhead }

func (s *sampler) attach(cfg *server.Config) {
	cfg.OnPrompt = s.offer
	cfg.WantsPrompts = s.wants
}

// wants is server.Config.WantsPrompts. It never waits.
func (s *sampler) wants(group uint32) bool {
	if !s.armed.Load() {
		return false
	}
	now := time.Now()
	if now.Before((*s.wanted.Load())[indexer.GroupID(group)]) {
		return true
	}
	if s.mu.TryLock() { // no further prompt may come that would free the samples
		s.advance(now)
		s.mu.Unlock()
	}
	return false
}

// advance begins a new window if one is due, and disarms the sampler once no group is sampled. The caller holds mu.
func (s *sampler) advance(now time.Time) {
	m := &s.mu
	if now.Sub(m.window) >= sampleWindow {
		m.window = now
		m.spent = 0
		maps.DeleteFunc(m.until, func(_ indexer.GroupID, until time.Time) bool { return now.After(until) })
	}
	if len(m.until) == 0 {
		s.armed.Store(false)
		m.recent = nil
		m.tokens = 0
		m.cursors = nil
	}
}

// offer is server.Config.OnPrompt. It never waits.
func (s *sampler) offer(group uint32, tokens []uint32, lora, salt string) {
	if !s.armed.Load() || len(lora)+len(salt) > maxSampledName || !s.mu.TryLock() {
		return
	}
	defer s.mu.Unlock()
	s.advance(time.Now())
	m := &s.mu
	if _, wanted := m.until[indexer.GroupID(group)]; !wanted || m.spent >= sampleTokens {
		return
	}
	p := stream.Prompt{Group: indexer.GroupID(group), Tokens: slices.Clone(tokens[:min(len(tokens), maxPromptTokens)]), Lora: lora, Salt: salt}
	m.recent, m.count = append(m.recent, p), m.count+1
	m.tokens, m.spent = m.tokens+sampleCost(p), m.spent+sampleCost(p)
	for len(m.recent) > 1 && m.tokens > sampleTokens {
		m.tokens -= sampleCost(m.recent[0])
		m.recent = slices.Delete(m.recent, 0, 1)
	}
}

// take returns the prompts of the groups that the named node has not had yet, and keeps
// sampling those groups.
func (s *sampler) take(node string, groups []indexer.GroupID) (out []stream.Prompt) {
	s.mu.Lock()
	defer s.mu.Unlock()
	m := &s.mu
	if m.cursors == nil {
		m.until, m.cursors = map[indexer.GroupID]time.Time{}, map[string]uint64{}
	}
	for _, g := range groups {
		m.until[g] = time.Now().Add(sampleFor)
	}
	s.wanted.Store(new(maps.Clone(m.until)))
	s.armed.Store(true)
	fresh := int(min(m.count-m.cursors[node], uint64(len(m.recent))))
	m.cursors[node] = m.count
	for _, p := range m.recent[len(m.recent)-fresh:] {
		if slices.Contains(groups, p.Group) {
			out = append(out, p)
		}
	}
	return out
}

// local is stream.HealDeps.Prompts of a standalone node.
func (s *sampler) local(_ context.Context, groups []indexer.GroupID) []stream.Prompt {
	return s.take("", groups)
}

// shared serves the samples to other nodes and returns stream.HealDeps.Prompts of a member.
func (s *sampler) shared(m *member.Member, self string) func(context.Context, []indexer.GroupID) []stream.Prompt {
	m.Handle(methodPrompts, func(_ context.Context, peer string, req []byte) ([]byte, error) {
		var groups []indexer.GroupID
		if err := msgpack.Unmarshal(req, &groups); err != nil {
			return nil, fmt.Errorf("decode groups: %w", err)
		}
		return msgpack.Marshal(s.take(peer, groups))
	})
	return func(ctx context.Context, groups []indexer.GroupID) []stream.Prompt {
		ctx, cancel := context.WithTimeout(ctx, promptsTimeout)
		defer cancel()
		var out []stream.Prompt
		for _, theirs := range callAll[[]stream.Prompt](ctx, m, somePeers(m, self, promptPeers), methodPrompts, groups) {
			out = append(out, theirs...)
		}
		out = append(out, s.local(ctx, groups)...)
		rand.Shuffle(len(out), func(i, j int) { out[i], out[j] = out[j], out[i] }) // the healer may not get to all
		return out
	}
}
