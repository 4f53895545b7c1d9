package match

import (
	"sort"
	"sync"
	"time"

	"github.com/kvcluster/kvcluster/indexer/blockhash"
	"github.com/kvcluster/kvcluster/router/client"
)

// The limits of a ledger bound the work per request, and its memory to 8 MiB.
const maxCredits, maxCreditedBlocks = 4096, 1 << 20

// chain holds a prompt's sequence hashes. Each covers all blocks up to its own.
type chain []uint64

func newChain(q client.Query, blockSize int) chain {
	spans := make([]blockhash.Span, len(q.Multimodal))
	for i, m := range q.Multimodal {
		spans[i] = blockhash.Span{Offset: m.Offset, Length: m.Length, Hash: blockhash.ItemHash([]byte(m.Identifier))}
	}
	content := blockhash.Content{Tokens: q.Tokens, BlockSize: blockSize, Window: blockSize}.WithSpans(spans)
	hashes := content.AppendLocals(nil, blockhash.NamespaceSeed(q.Model+"\x00"+q.Lora, q.Salt))
	for i := 1; i < len(hashes); i++ {
		hashes[i] = blockhash.NextSequence(hashes[i-1], hashes[i], false)
	}
	return hashes
}

// shared returns the number of leading blocks that two prompts have in common.
func (c chain) shared(other chain) int {
	return sort.Search(min(len(c), len(other)), func(i int) bool { return c[i] != other[i] })
}

type credit struct {
	to      Address
	prompt  chain
	expires time.Time
}

// ledger holds the prompts that this picker has just routed, whose events may not have reached the index.
type ledger struct {
	mu      sync.Mutex
	credits []credit // oldest first; elements are never changed, so a copy of the slice needs no lock
	blocks  int
}

func (l *ledger) add(c credit, now time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.credits, l.blocks = append(l.credits, c), l.blocks+len(c.prompt)
	for len(l.credits) > 0 && (len(l.credits) > maxCredits || l.blocks > maxCreditedBlocks || !now.Before(l.credits[0].expires)) {
		l.credits, l.blocks = l.credits[1:], l.blocks-len(l.credits[0].prompt)
	}
}

// match returns the most blocks of a prompt that were routed to each address.
func (l *ledger) match(prompt chain, now time.Time) map[Address]int {
	l.mu.Lock()
	credits := l.credits
	l.mu.Unlock()
	blocks := map[Address]int{}
	for _, c := range credits {
		if n := prompt.shared(c.prompt); n > 0 && now.Before(c.expires) {
			blocks[c.to] = max(blocks[c.to], n)
		}
	}
	return blocks
}
