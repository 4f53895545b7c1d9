package stream

import (
	"bytes"
	"encoding/binary"
	"testing"

	"github.com/kvcluster/kvcluster/indexer/event"
	"github.com/kvcluster/kvcluster/indexer/event/encode"
)

// withImage returns a batch of one store, in which SGLang's padding of an image replaces the tokens of block i.
func withImage(ev encode.Event, i int, identity uint64) []byte {
	const standIn = 0xfffffff0
	for k := range testBlock {
		ev.Tokens[i*testBlock+k] = standIn
	}
	padding := 1_000_000 + identity&(1<<62-1)
	narrow := binary.BigEndian.AppendUint32([]byte{0xce}, standIn)
	wide := binary.BigEndian.AppendUint64([]byte{0xcf}, padding)
	return bytes.ReplaceAll(batch(ev), narrow, wide)
}

func TestTextBeforeAnImageCounts(t *testing.T) {
	run(t, nil, func(w *world) {
		e := w.engine("e1", false)
		w.register("w1", e)
		e.publish(withImage(store("", "abIc"), 2, 0x9e3779b97f4a7c15))
		e.publish(withImage(store("ab", "Jc"), 0, 0x2545f4914f6cdd1d))
		e.publish(batch(store("abIc", "d"), store("ab", "x")))
		w.want("abx", 3, "abIc", 2, "abc", 2)

		r := w.source("w1").Ranks[0]
		equal(t, "skipped events", r.Counters.Skipped, [event.NumSkipReasons]uint64{})
		equal(t, "orphaned blocks", r.Counters.Orphaned, 0)
		equal(t, "warnings", len(r.Warnings), 0)

		e.publish(batch(remove("abIcd", "abIc", "abI", "abJc", "abJ")))
		equal(t, "unknown removals", w.source("w1").Ranks[0].Counters.Unknown, 0)
		w.want("abx", 3)
	})
}
