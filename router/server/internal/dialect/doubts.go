package dialect

import (
	"github.com/vmihailenco/msgpack/v5/msgpcode"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/internal/wire"
	"github.com/kvcluster/kvcluster/router/server/internal/score"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// appendDoubts appends the field "doubts" to a JSON object, unless d is nil.
func appendDoubts(b []byte, d *score.Doubts) []byte {
	if d == nil {
		return b
	}
	return append(wire.AppendKey(b, "doubts"), d.Encoded(score.JSON, doubtsAsJSON)...)
}

func doubtsAsJSON(doubts []api.Doubt) []byte {
	b := []byte{'['}
	for _, d := range doubts {
		b = wire.AppendString(append(wire.Comma(b), `{"reason":`...), d.Reason)
		for _, flag := range flagsOf(d) {
			b = append(wire.AppendKey(b, flag), "true"...)
		}
		if !d.All {
			b = appendStrings(wire.AppendKey(b, "instances"), d.Instances)
		}
		b = append(b, '}')
	}
	return append(b, ']')
}

func doubtsAsMsgpack(doubts []api.Doubt) []byte {
	b := packArrayHead(nil, len(doubts))
	for _, d := range doubts {
		head := len(b)
		b = packMapHead(b, 1) // of fewer than 16 entries, so its one byte counts them
		b = packString(packKey(b, "reason"), d.Reason)
		for _, flag := range flagsOf(d) {
			b[head]++
			b = append(packKey(b, flag), msgpcode.True)
		}
		if !d.All {
			b[head]++
			b = packStrings(packKey(b, "instances"), d.Instances)
		}
	}
	return b
}

// flagsOf returns the keys of a doubt's fields that are true.
func flagsOf(d api.Doubt) (flags []string) {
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
