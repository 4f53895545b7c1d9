package query

import (
	"iter"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/router/internal/wire"
)

// appendMooncakeDraft appends a response in Mooncake's first draft, which lists only the workers with a hit.
func appendMooncakeDraft(b []byte, l *Limits, found *Result) []byte {
	b = append(b, `{"data":{`...)
	entries := repeater{found: found, format: appendHits}
	for w := range found.Holders {
		b = append(wire.Comma(b), w.Key...)
		b = append(entries.append(b, w), '}')
	}
	b = appendDoubts(append(b, '}'), l, found)
	return append(appendCompleteness(b, &found.Completeness), '}')
}

// maxRepeatedMarks bounds the bytes in which a response repeats "missing". In a large fleet, they would be most of it.
const maxRepeatedMarks = 8 << 10

// appendMooncakeJSON appends a response of Mooncake's JSON conductor. Its top level may hold only tenants, so every
// worker carries the marks and its own doubts. Only the first workers have entries in "missing".
func appendMooncakeJSON(b []byte, tenant string, l *Limits, found *Result) []byte {
	marks := found.Completeness
	end := endOfWorker(&marks)
	repeats := max(1, maxRepeatedMarks/len(end))
	b = append(wire.AppendKey(append(b, '{'), tenant), '{')
	entries := repeater{found: found, format: appendHits}
	var reasons reasonLists
	for w := range listedWorkers(l, found) {
		if repeats == 0 {
			marks.Missing = nil
			end = endOfWorker(&marks)
		}
		repeats--
		b = append(wire.Comma(b), w.Key...)
		b = entries.append(b, w)
		if found.Doubts != nil {
			b = reasons.append(b, found.Doubts.Of(w))
		}
		b = append(b, end...)
	}
	return append(b, '}', '}')
}

// endOfWorker returns what follows a worker's last number.
func endOfWorker(m *Completeness) []byte {
	return append(appendCompleteness([]byte{'0'}, m)[1:], '}')
}

// listsMisses reports whether the conductors also list the candidates that have no hit.
func listsMisses(l *Limits) bool { return l.TopK == 0 }

// listedWorkers yields the workers of a conductor's response.
func listedWorkers(l *Limits, found *Result) iter.Seq[*Worker] {
	return func(yield func(*Worker) bool) {
		if !listsMisses(l) {
			found.Holders(yield)
			return
		}
		for i := range found.Roster.Workers {
			if w := &found.Roster.Workers[i]; l.Allows(w.Instance) && !yield(w) {
				return
			}
		}
	}
}

// totalHits returns the maximum over a worker's ranks. Blocks of different ranks are never combined into one prefix,
// because no rank could use it.
func totalHits(found *Result, w *Worker) (total indexer.Prefix) {
	for p := w.First; p < w.End; p++ {
		total.Raise(found.Mixed(p))
	}
	return total
}

// appendHits appends a worker's value without its closing brace.
func appendHits(b []byte, found *Result, w *Worker) []byte {
	total := totalHits(found, w)
	b = appendNumber(b, `{"longest_matched":`, found.Tokens(total.Length))
	b = appendNumber(b, `,"GPU":`, found.Tokens(total.Device))
	b = append(b, `,"DP":{`...)
	for p := w.First; p < w.End; p++ {
		if found.Has(p) {
			b = appendRank(b, found, p, found.Mixed(p).Device)
		}
	}
	b = appendNumber(b, `},"CPU":`, found.Tokens(total.Host))
	return appendNumber(b, `,"DISK":`, found.Tokens(total.Lower))
}
