package runner

import (
	"slices"

	"github.com/kvcluster/kvcluster/indexer/blockhash"
)

// The shape of the prompts, in blocks. A conversation has two turns, and each is a prompt.
const (
	blockSize     = 16
	systemBlocks  = 6
	topics        = 6
	topicBlocks   = 3
	perTopic      = 8 // conversations
	turnBlocks    = 3
	withoutSystem = 12 // conversations, each in a partition of its own
)

// prompt ends at a block boundary, so an engine that has cached it computes its last block
// again. vLLM announces that block as a duplicate.
type prompt struct {
	blocks []int // IDs
	tokens []uint32
	keys   []uint64 // sequence hashes
}

// newPrompts returns the conversations. The first prompts begin with the system prompt.
func newPrompts() (prompts []prompt) {
	next := 0
	extend := func(prefix []int, n int) []int {
		prefix = slices.Clone(prefix)
		for range n {
			prefix = append(prefix, next)
			next++
		}
		return prefix
	}
	converse := func(prefix []int) {
		first := extend(prefix, turnBlocks)
		prompts = append(prompts, newPrompt(first), newPrompt(extend(first, turnBlocks)))
	}
	system := extend(nil, systemBlocks)
	for range topics {
		topic := extend(system, topicBlocks)
		for range perTopic {
			converse(topic)
		}
	}
	for range withoutSystem {
		converse(nil)
	}
	return prompts
}

func newPrompt(blocks []int) prompt {
	p := prompt{blocks: blocks}
	for _, id := range blocks {
		for i := range blockSize {
			p.tokens = append(p.tokens, uint32(id*blockSize+i))
		}
	}
	p.keys = blockhash.AppendSequence(nil, blockhash.AppendTokens(nil, p.tokens, blockSize, blockhash.NamespaceSeed("", "")))
	return p
}
