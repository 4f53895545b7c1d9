package query

import (
	"net/http"
	"slices"
	"strconv"
	"strings"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/router/api"
)

// appendCompact appends api.CompactScores. A rank's number is its place.
func (w *Writer) appendCompact(b []byte, header http.Header, found *Result) []byte {
	w.findRuns(found)
	out := api.RankScores{
		Table:   found.Roster.Table(),
		Runs:    w.runs,
		Partial: found.Completeness.Partial,
		Stale:   found.Completeness.Stale,
	}
	if len(w.runs) > 0 && strings.Contains(header.Get("Accept"), api.CompactScoresExternal) {
		out.External = w.externalTokens(found)
	}
	if hasPrefixes(found) {
		out.Prefixes = w.runPrefixes(found)
	}
	if found.Doubts != nil && strings.Contains(header.Get("Accept"), api.CompactScoresDoubts) {
		out.Doubts = found.Doubts.ByRank()
	}
	return appendRanks(b, header, &out)
}

// appendRanks appends scores as api.CompactScores. header is that of the request.
func appendRanks(b []byte, header http.Header, scores *api.RankScores) []byte {
	known, _ := strconv.ParseUint(header.Get(api.RankTableHeader), 10, 64) // an invalid header names no table
	return scores.AppendCompact(b, known)
}

// findRuns joins neighboring ranks with equal results.
func (w *Writer) findRuns(found *Result) {
	runs := w.runs[:0]
	withPrefixes := hasPrefixes(found)
	blockSize := found.Tokens(1)
	var last *Depths
	for p, end := range found.Extents {
		d := found.Score(p)
		n := len(runs) - 1
		sameScore := n >= 0 && runs[n].End == int(p) && *d == *last
		if sameScore && (!withPrefixes || found.SameOwn(p, p-1)) {
			runs[n].End = int(end)
			continue
		}
		last = d
		// The fields are written in place, because copying a struct right after it was built stalls the CPU.
		runs = append(runs, api.Run{})
		run := &runs[n+1]
		run.First = int(p)
		run.End = int(end)
		run.GPU = uint64(d[indexer.Device]) * blockSize
		run.CPU = max(run.GPU, uint64(d[indexer.Host])*blockSize)
		run.Disk = max(run.CPU, uint64(d.Longest())*blockSize)
	}
	w.runs = runs
}

func (w *Writer) externalTokens(found *Result) []uint64 {
	w.external = w.external[:0]
	for _, run := range w.runs {
		local := found.Tokens(found.Score(Place(run.First))[indexer.Disk])
		w.external = append(w.external, run.Disk-max(run.CPU, local))
	}
	return w.external
}

// runPrefixes never returns nil, which would mean that the node cannot supply prefixes.
func (w *Writer) runPrefixes(found *Result) []api.Prefixes {
	w.prefixes = slices.Grow(w.prefixes[:0], len(w.runs)+1)
	for _, run := range w.runs {
		own := found.Own(Place(run.First))
		w.prefixes = append(w.prefixes, api.Prefixes{
			FullAttention: found.Tokens(own[indexer.Device]),
			CPU:           found.Tokens(own[indexer.Host]),
			Disk:          found.Tokens(own[indexer.Disk]),
			External:      found.Tokens(own[indexer.External]),
		})
	}
	return w.prefixes
}
