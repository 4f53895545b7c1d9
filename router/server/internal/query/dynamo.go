package query

import (
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/router/internal/wire"
)

// appendDynamo appends the score response of Dynamo's indexer. All numbers are tokens.
func appendDynamo(b []byte, l *Limits, found *Result) []byte {
	b = append(b, `{"scores":{`...)
	entries := repeater{found: found, format: appendDeviceScores}
	for w := range found.Holders {
		start := len(b)
		b = append(wire.Comma(b), w.Key...)
		named := len(b)
		b = entries.append(b, w)
		if len(b) == named {
			b = b[:start]
		}
	}
	b = append(b, `},"frequencies":[],"instances":{`...)
	entries = repeater{found: found, format: appendDynamoInstance}
	for w := range found.Holders {
		b = entries.append(append(wire.Comma(b), w.Key...), w)
	}
	b = append(b, '}')
	if lost := found.Completeness.EventsLost; lost.Ranks > 0 {
		b = appendNumber(b, `,"events_lost":{"ranks":`, uint64(lost.Ranks))
		b = append(appendStrings(append(b, `,"instances":`...), lost.Instances), '}')
	}
	b = appendSources(b, found.Sources)
	b = appendDoubts(b, l, found)
	return append(appendCompleteness(b, &found.Completeness), '}')
}

// appendDeviceScores appends a worker's value in "scores", or nothing if it has no device score.
func appendDeviceScores(b []byte, found *Result, w *Worker) []byte {
	start := len(b)
	b = append(b, '{')
	empty := len(b)
	for p := w.First; p < w.End; p++ {
		if device := found.Score(p)[indexer.Device]; device > 0 {
			b = appendRank(b, found, p, device)
		}
	}
	if len(b) == empty {
		return b[:start]
	}
	return append(b, '}')
}

// appendDynamoInstance appends an api.Score. "cpu" and "disk" are cumulative along the tier walk, and each number is
// the maximum over the worker's ranks.
func appendDynamoInstance(b []byte, found *Result, w *Worker) []byte {
	var device, host, longest uint32
	for p := w.First; p < w.End; p++ {
		d := found.Score(p)
		device = max(device, d[indexer.Device])
		host = max(host, d[indexer.Host])
		longest = max(longest, d.Longest())
	}
	b = append(b, `{"longest_matched":`...)
	start := len(b)
	b = wire.AppendUint(b, found.Tokens(longest))
	longestText := b[start:]
	appendTokens := func(b []byte, blocks uint32) []byte {
		if blocks == longest { // the usual case, in which copying the digits is faster
			return append(b, longestText...)
		}
		return wire.AppendUint(b, found.Tokens(blocks))
	}
	b = appendTokens(append(b, `,"gpu":`...), device)
	b = append(b, `,"dp":{`...)
	for p := w.First; p < w.End; p++ {
		if d := found.Score(p); d.Longest() > 0 {
			b = appendTokens(appendRankKey(b, found, p), d[indexer.Device])
		}
	}
	b = appendTokens(append(b, `},"cpu":`...), host)
	b = appendTokens(append(b, `,"disk":`...), longest)
	if hasPrefixes(found) {
		b = appendPrefixes(b, found, w)
	}
	return append(b, '}')
}

func appendPrefixes(b []byte, found *Result, w *Worker) []byte {
	b = append(b, `,"prefixes":{`...)
	for p := w.First; p < w.End; p++ {
		if !found.Has(p) {
			continue
		}
		own := found.Own(p)
		b = appendRankKey(b, found, p)
		b = appendNumber(b, `{"full_attention":`, found.Tokens(own[indexer.Device]))
		b = appendNumber(b, `,"cpu":`, found.Tokens(own[indexer.Host]))
		b = appendNumber(b, `,"disk":`, found.Tokens(own[indexer.Disk]))
		b = appendNumber(b, `,"external":`, found.Tokens(own[indexer.External]))
		b = append(b, '}')
	}
	return append(b, '}')
}
