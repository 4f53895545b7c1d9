package query

import (
	"encoding/binary"
	"math"
	"strconv"

	"github.com/vmihailenco/msgpack/v5/msgpcode"

	"github.com/kvcluster/kvcluster/indexer"
)

// appendConductor appends a response of Mooncake's msgpack conductor.
func appendConductor(b []byte, l *Limits, found *Result) []byte {
	workers := 0
	for range listedWorkers(l, found) {
		workers++
	}
	b = AppendConductorHead(b, &found.Completeness, found.encodedDoubts(l, Msgpack), workers)
	entries := repeater{found: found, format: func(b []byte, found *Result, w *Worker) []byte {
		return conductorWorker{found, w, listsMisses(l)}.pack(b)
	}}
	for w := range listedWorkers(l, found) {
		b = entries.append(packString(b, w.Instance), w)
	}
	return b
}

// AppendConductorHead appends a msgpack response up to its workers. With 0 workers, the response is complete.
// doubts is the encoded list, or nil.
func AppendConductorHead(b []byte, m *Completeness, doubts []byte, workers int) []byte {
	head := len(b)
	b = packMapHead(b, 1) // of fewer than 16 entries, so its one byte counts them
	if m.Partial {
		b[head] += 2
		b = append(packKey(b, "partial"), msgpcode.True)
		b = packStrings(packKey(b, "missing"), m.Missing)
	}
	if m.Stale {
		b[head]++
		b = append(packKey(b, "stale"), msgpcode.True)
	}
	if m.Stale && m.MapAge > 0 {
		b[head]++
		b = packUint(packKey(b, "map_age_ms"), uint64(m.MapAge.Milliseconds()))
	}
	if doubts != nil {
		b[head]++
		b = append(packKey(b, "doubts"), doubts...)
	}
	return packMapHead(packKey(b, "instances"), workers)
}

// cumulative is a prefix in the conductor's tier order. Each depth includes the ones before.
type cumulative struct{ device, local, shared, disk uint32 }

// cumulativeOf reorders a tier walk. The index walks disk before the shared pool, so the
// pool counts as cpu_share only if the walk needed no disk block to reach it.
func cumulativeOf(found *Result, p Place) cumulative {
	d := found.Score(p)
	shared := d[indexer.Host]
	if d[indexer.Disk] == d[indexer.Host] {
		shared = d[indexer.External]
	}
	length := found.Mixed(p).Length // a concurrent eviction may have made it shorter than the walk
	return cumulative{min(d[indexer.Device], length), min(d[indexer.Host], length), min(shared, length), length}
}

// The numbers of fields that packCumulative and packPerTier append.
const (
	cumulativeFields = 6
	perTierFields    = 3
)

// packCumulative appends the current field names and the earlier gpu and cpu.
func packCumulative(b []byte, found *Result, c cumulative) []byte {
	b = packUint(packKey(b, "device"), found.Tokens(c.device))
	b = packUint(packKey(b, "cpu_local"), found.Tokens(c.local))
	b = packUint(packKey(b, "cpu_share"), found.Tokens(c.shared))
	b = packUint(packKey(b, "disk"), found.Tokens(c.disk))
	b = packUint(packKey(b, "gpu"), found.Tokens(c.device))
	return packUint(packKey(b, "cpu"), found.Tokens(c.shared))
}

// packPerTier appends the fields of the JSON conductor, where each tier counts its own blocks.
func packPerTier(b []byte, found *Result, p indexer.Prefix) []byte {
	b = packUint(packKey(b, "GPU"), found.Tokens(p.Device))
	b = packUint(packKey(b, "CPU"), found.Tokens(p.Host))
	return packUint(packKey(b, "DISK"), found.Tokens(p.Lower))
}

// conductorWorker is one value of "instances".
type conductorWorker struct {
	found *Result
	*Worker
	withMisses bool // it also lists the ranks that have no hit
}

func (w conductorWorker) ranks(yield func(Place) bool) {
	for p := w.First; p < w.End; p++ {
		if (w.withMisses || w.found.Has(p)) && !yield(p) {
			return
		}
	}
}

func (w conductorWorker) pack(b []byte) []byte {
	found := w.found
	var best cumulative
	ranks := 0
	for p := range w.ranks {
		c := cumulativeOf(found, p)
		best = cumulative{max(best.device, c.device), max(best.local, c.local), max(best.shared, c.shared), max(best.disk, c.disk)}
		ranks++
	}
	b = packMapHead(b, 4+cumulativeFields+perTierFields+ranks)
	b = packUint(packKey(b, "longest_matched"), found.Tokens(best.disk))
	b = packCumulative(b, found, best)
	b = packMapHead(packKey(b, "dp"), ranks)
	for p := range w.ranks {
		b = packUint(packRank(b, found, p), found.Tokens(found.Score(p)[indexer.Device]))
	}
	b = packMapHead(packKey(b, "rank_matches"), ranks)
	for p := range w.ranks {
		b = packMapHead(packRank(b, found, p), cumulativeFields)
		b = packCumulative(b, found, cumulativeOf(found, p))
	}
	b = packPerTier(b, found, totalHits(found, w.Worker))
	b = packMapHead(packKey(b, "DP"), ranks)
	for p := range w.ranks {
		b = packUint(packRank(b, found, p), found.Tokens(found.Mixed(p).Device))
	}
	for p := range w.ranks {
		b = packMapHead(packRank(b, found, p), perTierFields)
		b = packPerTier(b, found, found.Mixed(p))
	}
	return b
}

func packRank(b []byte, found *Result, p Place) []byte {
	return packDecimal(b, found.Roster.Ranks[p].Number)
}

// These functions append msgpack values in their shortest form. With those of package msgp, a query for 2,048 workers
// takes about a sixth more CPU (BenchmarkMsgpackQuery in package server).

func packUint(b []byte, n uint64) []byte {
	switch {
	case n <= math.MaxInt8:
		return append(b, byte(n))
	case n <= math.MaxUint8:
		return append(b, msgpcode.Uint8, byte(n))
	case n <= math.MaxUint16:
		return append(b, msgpcode.Uint16, byte(n>>8), byte(n))
	case n <= math.MaxUint32:
		return binary.BigEndian.AppendUint32(append(b, msgpcode.Uint32), uint32(n))
	}
	return binary.BigEndian.AppendUint64(append(b, msgpcode.Uint64), n)
}

func packString(b []byte, s string) []byte {
	switch n := len(s); {
	case n <= int(msgpcode.FixedStrMask):
		b = append(b, msgpcode.FixedStrLow|byte(n))
	case n <= math.MaxUint8:
		b = append(b, msgpcode.Str8, byte(n))
	default:
		b = packLength(b, msgpcode.Str16, msgpcode.Str32, n)
	}
	return append(b, s...)
}

func packStrings(b []byte, list []string) []byte {
	b = packArrayHead(b, len(list))
	for _, s := range list {
		b = packString(b, s)
	}
	return b
}

// packKey is packString for a constant of up to 31 bytes. The compiler inlines it, and copies the text without a call.
func packKey(b []byte, key string) []byte {
	return append(append(b, msgpcode.FixedStrLow|byte(len(key))), key...)
}

// packDecimal appends a number as a string.
func packDecimal(b []byte, n uint32) []byte {
	head := len(b)
	b = strconv.AppendUint(append(b, 0), uint64(n), 10)
	b[head] = msgpcode.FixedStrLow | byte(len(b)-head-1)
	return b
}

func packMapHead(b []byte, n int) []byte {
	if n <= int(msgpcode.FixedMapMask) {
		return append(b, msgpcode.FixedMapLow|byte(n))
	}
	return packLength(b, msgpcode.Map16, msgpcode.Map32, n)
}

func packArrayHead(b []byte, n int) []byte {
	if n <= int(msgpcode.FixedArrayMask) {
		return append(b, msgpcode.FixedArrayLow|byte(n))
	}
	return packLength(b, msgpcode.Array16, msgpcode.Array32, n)
}

func packLength(b []byte, code16, code32 byte, n int) []byte {
	if n <= math.MaxUint16 {
		return binary.BigEndian.AppendUint16(append(b, code16), uint16(n))
	}
	return binary.BigEndian.AppendUint32(append(b, code32), uint32(n))
}
