package scoring

import (
	"container/list"
	"math/bits"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/kvcluster/kvcluster/indexer/blockhash"
	"github.com/kvcluster/kvcluster/router/routing/recent"
	"github.com/kvcluster/kvcluster/router/routing/request"
)

const (
	// minTurnMemory is the least memory, in bytes, for remembering which rank served each turn.
	minTurnMemory = 16 << 20
	// turnSlot is an upper bound of the bytes that one entry takes in a map of turns.
	turnSlot = 32
	// prefixOverhead is the memory of a prefix besides its hashes.
	prefixOverhead = 256
)

// prefix is the remembered prompt of a conversation's turn, as block hashes. The next turns begin with the same
// tokens, so they can be scored by these hashes without a tokenizer.
type prefix struct {
	request.Mark
	hashes            []uint64
	rest              uint64 // see restOf
	blockSize, tokens int
	ofHead            bool // hashes covers only the prompt's head, and tokens is an estimate, until the whole prompt is tokenized
	refreshing        atomic.Bool
	contradicted      atomic.Bool // an engine reported fewer cached tokens than the prefix's score
}

// restOf hashes the tokens between the prefix's last whole block and its templateTail. With large blocks, a chat
// template's rewrite of earlier tokens may show only in this rest.
func (p *prefix) restOf(tokens []uint32) (hash uint64) {
	if rest := tokens[len(p.hashes)*p.blockSize : p.tokens-templateTail]; len(rest) > 0 {
		hash = blockhash.AppendTokens(nil, rest, len(rest), blockhash.Seed)[0]
	}
	return hash
}

func (p *prefix) size() int { return prefixOverhead + 8*cap(p.hashes) }

// memory holds the recent conversations, keyed by the digests of their messages. It stores ranks and block hashes,
// but no text and no tokens.
type memory struct {
	limit int // the most bytes that the prefixes may take

	mu       sync.Mutex
	ranks    *recent.Map[uint64, turn] // by digest, or by a key of shared.go
	prefixes map[uint64]*list.Element
	byUse    list.List // of *prefix, least recently used first
	used     int
}

// maxTurns returns the number of turns that fit into the given bytes. A Go map doubles its slots when 7/8 of them
// are full, so the limit stays below that point.
func maxTurns(bytes int) int {
	slots := 1 << (bits.Len(uint(max(bytes, minTurnMemory)/turnSlot)) - 1)
	return slots / 5 * 4
}

// turn is a request that an engine has served.
type turn struct {
	rank   uint64 // the policy.RankID that served the request; 0 = none
	tokens int    // the length of the prompt; 0 = unknown
}

// earlierTurns is what the memory holds about a request's conversation.
type earlierTurns struct {
	turn                       // the latest known turn
	bytes       int            // the size of that turn's messages
	sessionOnly bool           // only a session ID links that turn to the request, so they may share no token
	unseen      bool           // later turns went through other routers, or were edited
	prefix      *prefix        // the longest remembered prefix; may be nil
	added       request.Traits // the traits of the messages after the prefix
}

func (m *memory) recall(h *request.History) (r earlierTurns) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, mark := range slices.Backward(h.Marks) {
		if served, ok := m.ranks.Get(mark.Digest); ok && r.rank == 0 {
			r.turn = served
			r.bytes = mark.Bytes
			r.unseen = h.Last().Replies > mark.Replies+1
		}
		if e := m.prefixes[mark.Digest]; e != nil && r.prefix == nil {
			m.byUse.MoveToBack(e)
			r.prefix = e.Value.(*prefix)
		}
		if r.prefix == nil {
			r.added |= mark.Traits &^ request.Reasoning // reasoning matters only once it is part of the earlier prompt
		} else if r.rank != 0 {
			break
		}
	}
	return r
}

func (m *memory) served(key uint64, t turn) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.ranks.Put(key, t)
}

func (m *memory) turn(key uint64) (turn, bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.ranks.Get(key)
}

// sight records a key, and reports whether the key was known before.
func (m *memory) sight(key uint64) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	t, known := m.ranks.Get(key)
	m.ranks.Put(key, t)
	return known
}

// contradict stops trusting a remembered prefix. The conversation's next turn is then tokenized before it is
// routed, which also shows whether the chat template rewrote the prefix.
func (m *memory) contradict(digest uint64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if e := m.prefixes[digest]; e != nil {
		e.Value.(*prefix).contradicted.Store(true)
	}
}

// replace drops the prefix old and adds p, evicting the least recently used prefixes as needed. Either argument
// may be nil.
func (m *memory) replace(old, p *prefix) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if old != nil {
		m.dropLocked(old.Digest)
	}
	if p == nil || p.size() > m.limit {
		return
	}
	m.dropLocked(p.Digest)
	m.prefixes[p.Digest] = m.byUse.PushBack(p)
	m.used += p.size()
	for m.used > m.limit {
		m.dropLocked(m.byUse.Front().Value.(*prefix).Digest)
	}
}

func (m *memory) dropLocked(digest uint64) {
	if e := m.prefixes[digest]; e != nil {
		m.used -= m.byUse.Remove(e).(*prefix).size()
		delete(m.prefixes, digest)
	}
}
