package trace

import (
	"fmt"
	"math"
	"slices"
)

// maxSessionTokens is far beyond any model's context, and bounds the IDs that a few rows can demand.
const maxSessionTokens = 1 << 24

// completeSessions makes every request a whole prompt. In AIPerf's traces, a session's later row has only the
// turn's new input, and AIPerf sends it after the earlier prompts and responses. Recorded traces repeat those.
// The rows show which kind a file is: a whole prompt begins like its predecessor, and is longer than that turn.
func (t *Trace) completeSessions() error {
	var later, repeating, separate int
	previous := map[uint32]*Request{}
	for i := range t.Requests {
		r := &t.Requests[i]
		before := previous[r.Session]
		previous[r.Session] = r
		if before == nil {
			continue
		}
		later++
		switch {
		case len(before.IDs) > 0 && len(r.IDs) > 0 && r.IDs[0] == before.IDs[0]:
			repeating++
		case int(before.Input) >= t.TokensPerID || r.Input < before.Input+before.Output: // a partial block's ID changes as it grows
			separate++
		}
	}
	switch {
	case later == 0 || repeating > 0 && repeating >= separate:
		return nil
	case repeating > 0:
		return fmt.Errorf("%w: the rows of its sessions do not continue each other: %d begin with the same hash_ids as their predecessor, and %d do not; "+
			"write either whole prompts or only each turn's new input, or remove session_id", ErrFormat, repeating, separate)
	}
	return t.prependHistories()
}

// prependHistories puts a session's earlier prompts and responses before each later row. All that follows the
// first prompt's whole blocks gets new IDs, because it contains responses and is no longer aligned with the row's.
func (t *Trace) prependHistories() error {
	lastID, _ := t.MaxID()
	previous := map[uint32]*Request{}
	for i := range t.Requests {
		r := &t.Requests[i]
		before := previous[r.Session]
		previous[r.Session] = r
		if before == nil {
			continue
		}
		tokens := int(before.Input) + int(before.Output) + int(r.Input)
		if tokens > maxSessionTokens {
			return fmt.Errorf("row %d: %w: with its session's earlier turns it has %d tokens; remove session_id if rows are whole prompts", i+1, ErrRange, tokens)
		}
		ids := before.IDs // later turns share their storage
		if before.Turn == 0 {
			ids = slices.Clone(ids[:min(len(ids), int(before.Input)/t.TokensPerID)])
		}
		for len(ids)*t.TokensPerID < tokens {
			if lastID == math.MaxUint32 {
				return fmt.Errorf("row %d: %w: no 32-bit ID is left for its session's responses; number hash_ids from 0", i+1, ErrRange)
			}
			lastID++
			ids = append(ids, lastID)
		}
		r.Input = uint32(tokens)
		r.IDs = ids
	}
	return nil
}
