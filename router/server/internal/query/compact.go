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
	var last *figures
	for word, marks := range found.marks { // Extents, without a call for each
		for marks != 0 {
			start, size, rest := firstExtent(marks, found.apart[word])
			marks = rest
			p := Place(word<<6 + start)
			f := found.figuresOf(p)
			n := len(runs) - 1
			sameScore := n >= 0 && runs[n].End == int(p) && f.score == last.score
			if sameScore && (!withPrefixes || f.own == last.own) {
				runs[n].End += size
				continue
			}
			last = f
			// The fields are written in place, because copying a struct right after it was built stalls the CPU.
			runs = append(runs, api.Run{})
			run := &runs[n+1]
			run.First = int(p)
			run.End = int(p) + size
			run.GPU = uint64(f.score[indexer.Device]) * blockSize
			run.CPU = max(run.GPU, uint64(f.score[indexer.Host])*blockSize)
			run.Disk = max(run.CPU, uint64(f.score.Longest())*blockSize)
		}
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
	w.prefixes = slices.Grow(w.prefixes[:0], len(w.runs)+1)[:len(w.runs)]
	blockSize := found.Tokens(1)
	for i := range w.prefixes {
		f := found.figuresOf(Place(w.runs[i].First))
		prefixes := &w.prefixes[i]
		prefixes.FullAttention = uint64(f.ownDevice()) * blockSize
		prefixes.CPU = uint64(f.own[indexer.Host]) * blockSize
		prefixes.Disk = uint64(f.own[indexer.Disk]) * blockSize
		prefixes.External = uint64(f.own[indexer.External]) * blockSize
	}
	return w.prefixes
}
