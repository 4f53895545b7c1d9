package dialect

import (
	"github.com/kvcluster/kvcluster/router/internal/wire"
	"github.com/kvcluster/kvcluster/router/server/internal/score"
)

// appendNumber appends the text before a number, and the number.
func appendNumber(b []byte, before string, n uint64) []byte {
	return wire.AppendUint(append(b, before...), n)
}

func appendStrings(b []byte, list []string) []byte {
	b = append(b, '[')
	for _, s := range list {
		b = wire.AppendString(wire.Comma(b), s)
	}
	return append(b, ']')
}

// appendRankKey begins an entry of a JSON object that is keyed by rank.
func appendRankKey(b []byte, found *score.Result, p score.Place) []byte {
	b = appendNumber(wire.Comma(b), `"`, uint64(found.Roster.Ranks[p].Number))
	return append(b, '"', ':')
}

// appendRank appends such an entry with a number of tokens.
func appendRank(b []byte, found *score.Result, p score.Place, blocks uint32) []byte {
	return wire.AppendUint(appendRankKey(b, found, p), found.Tokens(blocks))
}

// appendCompleteness appends the fields that mark a partial or stale response.
func appendCompleteness(b []byte, m *score.Completeness) []byte {
	if m.Partial {
		b = append(wire.AppendKey(b, "partial"), "true"...)
		b = appendStrings(wire.AppendKey(b, "missing"), m.Missing)
	}
	if m.Stale {
		b = append(wire.AppendKey(b, "stale"), "true"...)
		if m.MapAge > 0 {
			b = wire.AppendUintField(b, "map_age_ms", uint64(m.MapAge.Milliseconds()))
		}
	}
	return b
}
