package match

import (
	"sort"
	"sync"
	"time"

	"github.com/kvcluster/kvcluster/indexer/blockhash"
	"github.com/kvcluster/kvcluster/router/client"
)

// These limits on routedPrompts bound the work per request, and the memory to 8 MiB.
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

// routedPrompts holds the prompts that this picker has just routed, whose events may not have reached the index.
type routedPrompts struct {
	mu      sync.Mutex
	credits []credit // oldest first; elements are never changed, so a copy of the slice needs no lock
	blocks  int
}

func (r *routedPrompts) add(c credit, now time.Time) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.credits, r.blocks = append(r.credits, c), r.blocks+len(c.prompt)
	for len(r.credits) > 0 && (len(r.credits) > maxCredits || r.blocks > maxCreditedBlocks || !now.Before(r.credits[0].expires)) {
		r.credits, r.blocks = r.credits[1:], r.blocks-len(r.credits[0].prompt)
	}
}

// match returns the most blocks of a prompt that were routed to each address.
func (r *routedPrompts) match(prompt chain, now time.Time) map[Address]int {
	r.mu.Lock()
	credits := r.credits
	r.mu.Unlock()
	blocks := map[Address]int{}
	for _, c := range credits {
		if n := prompt.shared(c.prompt); n > 0 && now.Before(c.expires) {
			blocks[c.to] = max(blocks[c.to], n)
		}
	}
	return blocks
}
