package stream

import (
	"encoding/binary"
	"slices"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/indexer/event/encode"
	"github.com/kvcluster/kvcluster/transport"
)

// dumpingKind is a kind whose messages hold several events, with IDs from 1. Recovery uses no socket, encodes the
// events anew, and responds with a dump unless the request begins among the last few events.
type dumpingKind struct {
	streamKind
	loop   transport.Loop
	e      *mockEngine
	events []encode.Event // by ID minus 1
	cache  []encode.Event // what a dump holds
	dumps  int
}

const dumpingKindBuffer = 3

func (w *world) dumpingEngine() *dumpingKind {
	l := w.m.loops[0]
	k := &dumpingKind{streamKind: l.engines, loop: l.tl, e: w.engine("e1", true)}
	l.engines = k
	return k
}

func eventBatch(id uint64, payload []byte) rawBatch {
	return rawBatch{Seq: id, Digest: id << 16, Payload: payload}
}

func (k *dumpingKind) Split(dst []rawBatch, frames [][]byte) ([]byte, []rawBatch, error) {
	for i, payload := range frames[1:] {
		dst = append(dst, eventBatch(binary.BigEndian.Uint64(frames[0])+uint64(i), payload))
	}
	return nil, dst, nil
}

func (k *dumpingKind) lose(events ...encode.Event) { k.events = append(k.events, events...) }

func (k *dumpingKind) publish(events ...encode.Event) {
	frames := [][]byte{seqFrame(uint64(len(k.events)) + 1)}
	for _, ev := range events {
		frames = append(frames, batch(ev))
	}
	k.lose(events...)
	k.e.sendRaw(frames...)
}

type dumpingRequest struct {
	k      *dumpingKind
	r      replayReceiver
	closed bool
}

func (k *dumpingKind) OpenReplay(_ string, _ int64, r replayReceiver) (transport.ReplaySocket, error) {
	q := &dumpingRequest{k: k, r: r}
	q.post(r.OnConnect)
	return q, nil
}

func (q *dumpingRequest) Close()     { q.closed = true }
func (q *dumpingRequest) Idle() bool { return true }

func (q *dumpingRequest) post(fn func()) {
	q.k.loop.Post(func() {
		if !q.closed {
			fn()
		}
	})
}

func (q *dumpingRequest) Request(start uint64) error {
	k, last := q.k, uint64(len(q.k.events))
	reply := func(r replayReply) { q.post(func() { q.r.OnReply(r) }) }
	if start == 0 || start+dumpingKindBuffer <= last {
		k.dumps++
		reply(replayReply{Type: replyDump, rawBatch: eventBatch(last, batch(slices.Insert(slices.Clone(k.cache), 0, cleared())...))})
	} else {
		for id := start; id <= last; id++ {
			reply(replayReply{rawBatch: eventBatch(id, batch(k.events[id-1]))})
		}
	}
	reply(replayReply{Type: replyEnd})
	return nil
}

// A kind with event IDs and dumps loses nothing, and keeps its incarnation, across a late start, gaps and failovers.
func TestKindWithDumps(t *testing.T) {
	runWithOwners(t, nil, func(w *world, x *fakeOwners) {
		k := w.dumpingEngine()
		k.lose(store("", "a"), store("a", "b"), store("ab", "c"), store("", "x"), remove("x"))
		k.cache = []encode.Event{store("", "abc")}
		w.register("w1", k.e)
		w.settle()
		w.want("abc", 3, "x", 0)
		incarnation := w.incarnation("w1", 0)

		k.publish(store("abc", "d"), store("abcd", "e"))
		w.want("abcde", 5)
		k.lose(remove("abcde"))
		k.publish(store("", "p"))
		w.settle()
		w.want("abcde", 4, "p", 1)
		equal(t, "dumps after a short gap", k.dumps, 1)

		k.lose(remove("abcd"), remove("p"), store("", "q"), store("q", "r"))
		k.cache = []encode.Event{store("", "abc"), store("", "qrst")}
		k.publish(store("qr", "s"), store("qrs", "t"))
		w.wait(time.Minute) // with probes
		w.want("abcde", 3, "p", 0, "qrst", 4)
		equal(t, "dumps after a long gap", k.dumps, 2)

		x.move(func() { k.lose(remove("qrst")) })
		w.want("abcde", 3, "qrst", 3)
		equal(t, "dumps after a short failover", k.dumps, 2)
		x.move(func() {
			k.lose(remove("qrs"), remove("qr"), remove("q"), store("", "yz"))
			k.cache = []encode.Event{store("", "abc"), store("", "yz")}
		})
		k.publish(remove("abc"))
		w.want("abcde", 2, "qrst", 0, "yz", 2)
		equal(t, "dumps after a long failover", k.dumps, 3)

		s := w.source("w1")
		equal(t, "incarnation", w.incarnation("w1", 0), incarnation)
		equal(t, "losses", s.Counters.Losses+s.Counters.Restarts+s.Ranks[0].Counters.Degraded, 0)
		equal(t, "state", s.Ranks[0].State, Active)
		equal(t, "warnings", len(s.Ranks[0].Warnings), 0)
	})
}

// The dump of an engine that has published nothing sets the cursor, so that its first event is no late start.
func TestKindWithEmptyDump(t *testing.T) {
	run(t, nil, func(w *world) {
		k := w.dumpingEngine()
		w.register("w1", k.e)
		w.wait(time.Minute)
		k.publish(store("", "a"), store("a", "b"))
		w.want("ab", 2)
		s := w.source("w1")
		equal(t, "gaps and restarts", s.Counters.Gaps+s.Counters.Restarts, 0)
		equal(t, "batches", s.Ranks[0].Counters.Batches, 3)
	})
}
