package api

// Matches shows whether caching works, for any client of the index. It sums the recent queries at all nodes.
// The match share is MatchedBlocks over QueriedBlocks.
type Matches struct {
	WindowSeconds uint64 `json:"window_seconds"`
	Queries       uint64 `json:"queries"` // with at least one block
	QueriedBlocks uint64 `json:"queried_blocks"`
	MatchedBlocks uint64 `json:"matched_blocks"` // that each query's best rank held, in any tier
	// Unmatched counts the queries since each node's last match, also before the window.
	Unmatched uint64 `json:"queries_since_match"`
}

// minUnmatched is more queries than a cold fleet needs to cache a system prompt.
const minUnmatched = 100

func (d *diagnosis) matches(m *Matches) {
	if m != nil && m.MatchedBlocks == 0 && m.Unmatched >= minUnmatched {
		d.add("no_matches", Warning, "none of the last %d queries matched a cached block; if prompts share prefixes, check that the workers publish KV events, "+
			"and that clients use their tokenizer, block size, adapter and salt", m.Unmatched)
	}
}
