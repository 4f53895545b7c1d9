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
	// minTurnMemory is the least memory for the ranks of turns.
	minTurnMemory = 16 << 20
	// turnSlot bounds the bytes of a slot in a map of turns.
	turnSlot = 32
	// prefixOverhead is the memory of a prefix besides its hashes.
	prefixOverhead = 256
)

// prefix is a tokenized turn of a conversation, as block hashes.
type prefix struct {
	request.Mark
	hashes            []uint64
	rest              uint64 // see restOf
	blockSize, tokens int
	ofHead            bool // it has only the hashes of a head and an estimated length, until the whole prompt is tokenized
	refreshing        atomic.Bool
	contradicted      atomic.Bool // an engine reported fewer cached tokens
}

// restOf hashes the tokens between the prefix's last block and its templateTail. With large blocks,
// a rewrite may show only there.
func (p *prefix) restOf(tokens []uint32) (hash uint64) {
	if rest := tokens[len(p.hashes)*p.blockSize : p.tokens-templateTail]; len(rest) > 0 {
		hash = blockhash.AppendTokens(nil, rest, len(rest), blockhash.Seed)[0]
	}
	return hash
}

func (p *prefix) size() int { return prefixOverhead + 8*cap(p.hashes) }

// memory holds the recent conversations by the digests of their messages. It holds no text or tokens.
type memory struct {
	limit int // bytes of prefixes

	mu       sync.Mutex
	ranks    *recent.Map[uint64, turn] // by digest, or by a key of shared.go
	prefixes map[uint64]*list.Element
	byUse    list.List // of *prefix, least recently used first
	used     int
}

// maxTurns returns the number of turns that fit into some bytes. The
// slots of a map double when 7/8 of them are full, so the limit stays below that step.
func maxTurns(bytes int) int {
	slots := 1 << (bits.Len(uint(max(bytes, minTurnMemory)/turnSlot)) - 1)
	return slots / 5 * 4
}

// turn is a request that an engine has served.
type turn struct {
	rank   uint64 // policy.RankID; 0 = none
	tokens int    // of its prompt; 0 = unknown
}

// earlierTurns is what a memory holds of a request's conversation.
type earlierTurns struct {
	turn                       // the latest known one
	bytes       int            // of its messages
	sessionOnly bool           // only a session ID links the turn to the request, which proves no shared token
	unseen      bool           // later turns went through other replicas, or were edited
	prefix      *prefix        // the longest; may be nil
	added       request.Traits // of the messages after it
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
			r.added |= mark.Traits &^ request.Reasoning // which matters only once it is in the history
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

// sight records a key, and reports whether it was known.
func (m *memory) sight(key uint64) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	t, known := m.ranks.Get(key)
	m.ranks.Put(key, t)
	return known
}

// contradict has the next turn of a prefix tokenized first, which also shows whether it was rewritten.
func (m *memory) contradict(digest uint64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if e := m.prefixes[digest]; e != nil {
		e.Value.(*prefix).contradicted.Store(true)
	}
}

// replace drops old and adds p. Either may be nil.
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
