package stream

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"sync/atomic"
	"testing"

	"github.com/kvcluster/kvcluster/indexer/event"
	"github.com/kvcluster/kvcluster/indexer/event/encode"
)

// A message that is not a batch is counted and reported, and does not affect the stream.
func TestMalformedMessages(t *testing.T) {
	run(t, nil, func(w *world) {
		e := w.engine("e1", false)
		w.register("w1", e)
		grow(e, 0, 2)
		e.sendRaw(batch(store("", "x")))
		e.sendRaw([]byte("topic"), batch(store("", "x")))
		e.sendRaw(nil, []byte{0, 0, 0, 0, 0, 0, 2}, batch(store("", "x")))
		e.sendRaw(nil, seqFrame(^uint64(0)), batch(store("", "x")))
		e.sendRaw()
		grow(e, 2, 1)
		w.want(letters(3), 3, "x", 0)
		s := w.source("w1")
		equal(t, "malformed", s.Counters.Malformed, 5)
		if s.LastError == "" {
			t.Error("the publisher is not flagged")
		}
		equal(t, "gaps", s.Counters.Gaps, 0)
	})
}

// countingDecoder sums the bytes that Rest releases.
type countingDecoder struct {
	*event.Decoder
	released *atomic.Int64
}

func (d countingDecoder) Rest() int {
	n := d.Decoder.Rest()
	d.released.Add(int64(n))
	return n
}

// The decoder releases the memory of a huge batch even if no further batch arrives.
func TestHugeBatchIsNotKept(t *testing.T) {
	var released atomic.Int64
	mine := func(_ *Config, deps *Deps) {
		deps.NewDecoder = func() Decoder { return countingDecoder{event.NewDecoder(event.DecoderConfig{}), &released} }
	}
	run(t, []option{mine}, func(w *world) {
		e := w.engine("e1", false)
		w.register("w1", e)
		grow(e, 0, 3)
		const events = 1 << 16 // 12 MiB when decoded
		released.Store(0)
		payload := binary.BigEndian.AppendUint32([]byte{0x92, 0, 0xdd}, events)
		e.publish(append(payload, bytes.Repeat([]byte("\x92\xacBlockRemoved\x90"), events)...))
		w.settle()
		if n := released.Load(); n < 12<<20 {
			t.Errorf("%d bytes were given back", n)
		}
		w.want("abc", 3)
		equal(t, "undecodable", w.source("w1").Counters.Undecodable, 0)
	})
}

// An undecodable batch is a loss unless a replay returns it intact.
func TestUndecodable(t *testing.T) {
	t.Run("no replay", func(t *testing.T) {
		run(t, nil, func(w *world) {
			e := w.engine("e1", false)
			w.register("w1", e)
			grow(e, 0, 3)
			e.publish([]byte{0xc1})
			w.want("abc", 0)
			w.settle()
			e.publish(batch(store("", "xy")))
			w.want("abc", 0, "xy", 2)
			s := w.source("w1")
			equal(t, "undecodable", s.Counters.Undecodable, 1)
			equal(t, "losses", s.Counters.Losses, 1)
			equal(t, "gaps", s.Counters.Gaps, 0)
		})
	})
	t.Run("the replay has the same", func(t *testing.T) {
		run(t, nil, func(w *world) {
			e := w.engine("e1", true)
			w.register("w1", e)
			grow(e, 0, 3)
			e.publish([]byte{0xc1})
			e.publish(batch(store("", "xy")))
			w.settle()
			w.want("abc", 0, "xy", 2)
			equal(t, "undecodable", w.source("w1").Counters.Undecodable, 1)
			equal(t, "incarnations", w.renewals, 1)
		})
	})
	t.Run("the replay has it right", func(t *testing.T) {
		run(t, nil, func(w *world) {
			e := w.engine("e1", true)
			w.register("w1", e)
			grow(e, 0, 3)
			e.send(e.record(batch(remove("ab"))), []byte{0xc1}) // corrupted in transit
			e.publish(batch(store("abc", "d")))
			w.settle()
			w.want("abcd", 1)
			equal(t, "incarnations", w.renewalRequests, 0)
			equal(t, "undecodable", w.source("w1").Counters.Undecodable, 0)
		})
	})
	t.Run("as the first", func(t *testing.T) {
		run(t, nil, func(w *world) {
			e := w.engine("e1", true)
			e.record([]byte{0xc1})
			w.register("w1", e)
			grow(e, 0, 2)
			w.settle()
			w.want("ab", 2)
			equal(t, "incarnations", w.renewalRequests, 0)
		})
	})
}

// A malformed store loses only its blocks. A malformed removal could leave a score too high, so it clears the slot.
func TestUnreadableEvents(t *testing.T) {
	badStore := encode.Event{Raw: []byte("\x82\xa4type\xabBlockStored\xacblock_hashes\xa3abc")}
	badRemove := encode.Event{Raw: []byte("\x82\xa4type\xacBlockRemoved\xacblock_hashes\xa3abc")}
	unknown := encode.Event{Raw: []byte("\x81\xa4type\xadBlockInactive")}
	noTag := encode.Event{Raw: []byte("\x92\x05\x91\x01")}

	for _, c := range []struct {
		name string
		ev   encode.Event
		lost bool
	}{{"store", badStore, false}, {"unknown tag", unknown, false}, {"removal", badRemove, true}, {"no tag", noTag, true}} {
		t.Run(c.name, func(t *testing.T) {
			run(t, nil, func(w *world) {
				e := w.engine("e1", true)
				w.register("w1", e)
				e.publish(batch(store("", "abc")))
				e.publish(batch(store("abc", "d"), c.ev, store("abcd", "e")))
				if !c.lost {
					w.want("abcde", 5)
					equal(t, "incarnations", w.renewalRequests, 0)
				} else {
					w.want("abcde", 0)
					w.settle()
					equal(t, "incarnations", w.renewals, 1)
				}
				e.publish(batch(store("", "xy")))
				w.settle()
				w.want("xy", 2)
				n := w.source("w1").Ranks[0].Counters
				equal(t, "skipped", n.Skipped[event.SkipMalformed]+n.Skipped[event.SkipUnknownTag], 1)
				equal(t, "lost removals", n.LostRemoval, uint64(b2i(c.lost)))
			})
		})
	}
}

// A publisher that sends only garbage does not affect other workers, and does not flood the Raft log.
func TestGarbagePublisher(t *testing.T) {
	run(t, nil, func(w *world) {
		bad, good := w.engine("bad", true), w.engine("good", false)
		w.register("w1", good)
		w.register("w2", bad)
		for i := range 500 {
			bad.publish([]byte(fmt.Sprintf("garbage %d", i)))
			bad.sendRaw([]byte{byte(i)})
			if i%25 == 0 {
				grow(good, i/25, 1)
			}
			if i%50 == 0 {
				w.settle()
			}
		}
		w.settle()
		w.want(letters(20), 20)
		equal(t, "incarnations", w.renewalRequests, 0)
		equal(t, "good losses", w.source("w1").Counters.Losses, 0)
		if n := len(bad.requests); n > 40 {
			t.Errorf("%d replays were asked for", n)
		}
	})
}
