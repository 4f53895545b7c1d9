package api

import "strconv"

// Scores is the response of POST /query and /query_by_hash to a request with model_name.
type Scores struct {
	// Instances omits workers that hold no block of the prompt's prefix.
	Instances map[string]Score `json:"instances"`
	// Sources has the best ranks to pull the prompt from, best first. It is nil unless the query asks for them and the
	// node has version 1.3 or later.
	Sources []Source `json:"sources,omitzero"`
	// Partial means that part of the index was unavailable, so scores may be too low, or that
	// a credited worker's stream is behind, so its score may be too high or too low.
	Partial bool     `json:"partial,omitempty"`
	Missing []string `json:"missing,omitempty"` // what is unavailable; the last may be "and 7 more"
	// Stale means that the node could not confirm its shard map, or credited unconfirmed blocks
	// of a peer's dump. Scores may be too high or too low.
	Stale    bool   `json:"stale,omitempty"`
	MapAgeMs uint64 `json:"map_age_ms,omitempty"` // 0 = unknown
	// Doubts names the workers whose scores may be wrong for a lasting reason. They do not make the response
	// partial, or one worker of a large fleet would hide every other cause.
	Doubts []Doubt `json:"doubts,omitempty"`
	// EventsLost summarizes the doubt events_lost.
	EventsLost EventsLost `json:"events_lost,omitzero"`
}

// EventsLost describes the ranks of a model and routing group that have the doubt events_lost.
type EventsLost struct {
	Ranks     int      `json:"ranks"`
	Instances []string `json:"instances"` // their workers, at most 16
}

// Complete reports whether the response is neither partial nor stale.
func (s *Scores) Complete() bool { return !s.Partial && !s.Stale }

// Score counts the leading prompt tokens that one worker holds. GPU, CPU and Disk are
// cumulative, and each is the maximum over the worker's ranks.
type Score struct {
	Longest uint64            `json:"longest_matched"`
	GPU     uint64            `json:"gpu"`
	CPU     uint64            `json:"cpu"`
	Disk    uint64            `json:"disk"`
	DP      map[string]uint64 `json:"dp"` // device tokens by rank
	// Prefixes is by rank, and present only on request. It may name ranks that have no score and are not in DP.
	Prefixes map[string]Prefixes `json:"prefixes,omitempty"`
}

// Prefixes counts the leading prompt tokens that one rank holds. Unlike scores, the counts are not cumulative: each
// begins at the prompt's first block. A lower tier counts what an engine could load from it: whole chunks, or up to a
// hybrid model's last checkpoint in host memory.
type Prefixes struct {
	// FullAttention is the prefix of full-attention blocks on the device, regardless of checkpoints. It exceeds
	// the device score only for a model with sliding-window or Mamba layers.
	FullAttention uint64 `json:"full_attention"`
	CPU           uint64 `json:"cpu"`      // in host memory
	Disk          uint64 `json:"disk"`     // on disk
	External      uint64 `json:"external"` // in external storage
}

// Rank returns the device tokens of one data-parallel rank.
func (s Score) Rank(rank uint32) uint64 { return s.DP[strconv.FormatUint(uint64(rank), 10)] }
