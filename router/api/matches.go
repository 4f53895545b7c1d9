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

// maxCollapsed is the number of models that get a problem of their own.
const maxCollapsed = 5

// misses names the collapsed models. The general advice remains for a cluster that has not measured a cause.
func (d *diagnosis) misses(collapsed []ModelMisses, m *Matches) {
	for i, x := range collapsed {
		if i == maxCollapsed {
			d.add("low_hit_rate", Warning, "the hits of %s more have collapsed (see kvcluster misses)", count(len(collapsed)-i, "model"))
			break
		}
		kind, name := "low_hit_rate", x.Model
		if x.Outcomes.Held() == 0 {
			kind = "no_matches"
		}
		if x.Group != "default" {
			name += " in routing group " + x.Group
		}
		d.add(kind, Warning, "%s hits %.0f %% of its prompt tokens (see kvcluster misses). %s", name, 100*x.HitRate, x.Advice)
	}
	if len(collapsed) == 0 && m != nil && m.MatchedBlocks == 0 && m.Unmatched >= minUnmatched {
		d.add("no_matches", Warning, "none of the last %d queries matched a cached block; if prompts share prefixes, check that the workers publish KV events, "+
			"and that clients use their tokenizer, block size, adapter and salt", m.Unmatched)
	}
}
