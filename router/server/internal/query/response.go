package query

import (
	"net/http"
	"strings"

	"github.com/vmihailenco/msgpack/v5/msgpcode"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/internal/wire"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// DetailsFor returns the tables that the response to a query needs beside the scores.
func DetailsFor(d Dialect, q *Query) indexer.Details {
	switch {
	case d.Mooncake():
		return indexer.MixedPrefixes
	case q.Prefixes:
		return indexer.OwnPrefixes
	}
	return 0
}

// Writer holds the scratch memory for responses. The zero value is ready to use. It is not safe for concurrent use.
type Writer struct {
	runs     []api.Run
	external []uint64
	prefixes []api.Prefixes
}

// Append appends the response to a query, and returns its media type. header is that of the request.
func (w *Writer) Append(b []byte, header http.Header, req *Request, l *Limits, found *Result) (body []byte, mediaType string) {
	switch req.Dialect {
	case MooncakeDraft:
		return appendMooncakeDraft(b, l, found), "application/json"
	case MooncakeJSON:
		return appendMooncakeJSON(b, req.Group().RoutingGroup, l, found), "application/json"
	case MooncakeMsgpack:
		return appendConductor(b, l, found), "application/msgpack"
	}
	if WantsCompact(req.Dialect, header) {
		return w.appendCompact(b, header, found), api.CompactScores
	}
	return appendDynamo(b, l, found), "application/json"
}

// WantsCompact reports whether a request gets api.CompactScores, which have no text.
func WantsCompact(d Dialect, header http.Header) bool {
	return d == Dynamo && strings.Contains(header.Get("Accept"), api.CompactScores)
}

func hasPrefixes(found *Result) bool { return found.Details&indexer.OwnPrefixes != 0 }

// TierNames are the tier names in responses and metrics. They match those in Dynamo's dumps.
var TierNames = [indexer.NumTiers]string{"device", "host_pinned", "disk", "external"}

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
func appendRankKey(b []byte, found *Result, p Place) []byte {
	b = appendNumber(wire.Comma(b), `"`, uint64(found.Roster.Ranks[p].Number))
	return append(b, '"', ':')
}

// appendRank appends such an entry with a number of tokens.
func appendRank(b []byte, found *Result, p Place, blocks uint32) []byte {
	return wire.AppendUint(appendRankKey(b, found, p), found.Tokens(blocks))
}

// appendCompleteness appends the fields that mark a partial or stale response.
func appendCompleteness(b []byte, m *Completeness) []byte {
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

// repeater writes the entries of one list of workers. Most workers below a system prompt differ only in their names, so
// it formats the rest once and copies it.
type repeater struct {
	found  *Result
	format func(b []byte, found *Result, w *Worker) []byte // all that follows the name

	like *Worker // nil before the first worker whose entry can repeat
	text []byte  // its entry, in the response
}

func (r *repeater) append(b []byte, w *Worker) []byte {
	if !r.found.MayRepeat(w) {
		return r.format(b, r.found, w)
	}
	if r.like != nil && r.found.Alike(w, r.like) {
		return append(b, r.text...)
	}
	start := len(b)
	b = r.format(b, r.found, w)
	if r.found.Alike(w, w) {
		r.like = w
		r.text = b[start:]
	}
	return b
}

// appendDoubts appends the field "doubts" to a JSON object, unless the result has none.
func appendDoubts(b []byte, l *Limits, found *Result) []byte {
	doubts := found.encodedDoubts(l, JSON)
	if doubts == nil {
		return b
	}
	return append(wire.AppendKey(b, "doubts"), doubts...)
}

func appendDoubtList(b []byte, doubts []api.Doubt) []byte {
	b = append(b, '[')
	var flags [3]string
	for _, d := range doubts {
		b = wire.AppendString(append(wire.Comma(b), `{"reason":`...), d.Reason)
		for _, flag := range appendFlags(flags[:0], d) {
			b = append(wire.AppendKey(b, flag), "true"...)
		}
		if !d.All {
			b = appendStrings(wire.AppendKey(b, "instances"), d.Instances)
		}
		if d.Omitted > 0 {
			b = wire.AppendUintField(b, "omitted", uint64(d.Omitted))
		}
		b = append(b, '}')
	}
	return append(b, ']')
}

func packDoubtList(b []byte, doubts []api.Doubt) []byte {
	b = packArrayHead(b, len(doubts))
	var flags [3]string
	for _, d := range doubts {
		head := len(b)
		b = packMapHead(b, 1) // of fewer than 16 entries, so its one byte counts them
		b = packString(packKey(b, "reason"), d.Reason)
		for _, flag := range appendFlags(flags[:0], d) {
			b[head]++
			b = append(packKey(b, flag), msgpcode.True)
		}
		if !d.All {
			b[head]++
			b = packStrings(packKey(b, "instances"), d.Instances)
		}
		if d.Omitted > 0 {
			b[head]++
			b = packUint(packKey(b, "omitted"), uint64(d.Omitted))
		}
	}
	return b
}

// appendFlags appends the keys of a doubt's fields that are true.
func appendFlags(flags []string, d api.Doubt) []string {
	if d.TooLow {
		flags = append(flags, "too_low")
	}
	if d.TooHigh {
		flags = append(flags, "too_high")
	}
	if d.All {
		flags = append(flags, "all")
	}
	return flags
}

// reasonLists writes the names of each worker's doubts, for a dialect that has no field beside its workers.
// Few sets of reasons occur, so it formats each once and copies it.
type reasonLists struct {
	last  catalog.Doubts
	text  []byte                    // of last, in the response
	known map[catalog.Doubts][]byte // likewise for the earlier sets
}

func (r *reasonLists) append(b []byte, d catalog.Doubts) []byte {
	if d == 0 {
		return b
	}
	if d != r.last {
		r.last = d
		r.text = r.known[d]
	}
	if r.text != nil {
		return append(b, r.text...)
	}
	start := len(b)
	b = appendStrings(append(b, `,"doubts":`...), d.Names())
	r.text = b[start:]
	if r.known == nil {
		r.known = map[catalog.Doubts][]byte{}
	}
	r.known[d] = r.text
	return b
}
