package pacedfleet

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"io"
	"math"
	"math/bits"
	"slices"

	"github.com/tinylib/msgp/msgp"
	"github.com/vmihailenco/msgpack/v5"

	"github.com/kvcluster/kvcluster/chaos/mock/mockdynamo"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/event"
)

// DumpsServed returns the number of dumps that Dynamo's ranks have begun to send.
func (f *Fleet) DumpsServed() (n int) {
	for _, w := range f.workers {
		if w.dynamo != nil {
			n += w.dynamo.dumpCount()
		}
	}
	return n
}

const gone = "\x81\xa5Error\xa4gone"

func (f *Fleet) recover(request []byte) mockdynamo.Stream {
	var q struct {
		Worker uint64 `msgpack:"worker_id"`
		Start  uint64 `msgpack:"start_event_id"`
	}
	if msgpack.Unmarshal(request, &q) != nil || q.Worker-1 >= uint64(len(f.workers)) {
		return literal([]byte(gone))
	}
	d := f.workers[q.Worker-1].dynamo
	r := response{who: d.Identity, dynamoEncoder: f.newDynamoEncoder()}
	d.mu.Lock()
	r.last = d.last
	switch oldest := d.last + 1 - uint64(len(d.recent)); {
	case oldest <= q.Start && q.Start <= d.last:
		r.first, r.events = q.Start, d.recent[q.Start-oldest:]
	case d.last == 0 || q.Start < oldest:
		d.dumps++
		r.setDump(d.held[indexer.Device], d.held[indexer.Host])
	}
	d.mu.Unlock()
	if r.dump || r.events != nil {
		return r.stream()
	}
	b := msgp.AppendUint64([]byte("\x81\xa6TooNew\x83\xafrequested_start"), q.Start)
	return literal(msgp.AppendUint64(append(b, "\xadrequested_end\xc0\xb0newest_available"...), r.last))
}

func literal(b []byte) mockdynamo.Stream {
	return mockdynamo.Stream{Size: len(b), Write: func(w io.Writer) error {
		_, err := w.Write(b)
		return err
	}}
}

// response is a rank's events from first to last, or its dump as of last.
type response struct {
	dynamoEncoder
	who         mockdynamo.Identity
	dump        bool
	first, last uint64
	events      []update
	host        []span // follow the events, as one event for each block
}

// setDump orders the device's blocks as Dynamo's tree does: parents first, and regardless of their age.
func (r *response) setDump(device, host []span) {
	r.dump = true
	for _, s := range device {
		r.events = append(r.events, update{stored: s})
	}
	slices.SortFunc(r.events, func(a, b update) int { return cmp.Compare(a.stored.start, b.stored.start) })
	if len(host) > 0 { // the first block has no parent, so its event has another size
		r.events = append(r.events, update{tier: indexer.Host, stored: span{to: 1}})
		r.host = slices.Clone(host)
		r.host[0].from = 1
	}
}

func (r *response) encode(i int) []byte {
	r.payload = r.payload[:0]
	r.appendEvent(r.who, r.first+uint64(i), r.events[i])
	return r.payload
}

// stream encodes the events twice, first only for their size, so that it holds one at a time.
func (r *response) stream() mockdynamo.Stream {
	blocks, ends := 0, make([]int, len(r.host))
	for i, s := range r.host {
		blocks += s.len()
		ends[i] = blocks
	}
	placeholder, event := []byte("<events>"), newBlockEvent(r.who)
	head, tail, _ := bytes.Cut(mockdynamo.AppendRecovered(nil, r.dump, len(r.events)+blocks, placeholder, r.last), placeholder)
	size := len(head) + blocks*len(event.encoded) + len(tail)
	for i := range r.events {
		size += len(r.encode(i))
	}
	return mockdynamo.Stream{Size: size, Write: func(w io.Writer) error {
		_, err := w.Write(head)
		for i := 0; i < len(r.events) && err == nil; i++ {
			_, err = w.Write(r.encode(i))
		}
		for i := 0; i < blocks && err == nil; i++ {
			at := shuffled(i, blocks)
			k, _ := slices.BinarySearch(ends, at+1)
			s := r.host[k]
			s.from = s.to - (ends[k] - at)
			s.to = s.from + 1
			_, err = w.Write(event.with(len(r.events)+i, s.parent(r.sharedBlocks), s.hash(s.from), r.localsOf(s)[0]))
		}
		if err == nil {
			_, err = w.Write(tail)
		}
		return err
	}}
}

// shuffled returns element i of a fixed permutation of 0 to n-1. It repeats a bijection on the next power of two.
func shuffled(i, n int) int {
	width := bits.Len(uint(n))
	for x, mask := uint64(i), uint64(1)<<width-1; ; {
		for range 2 {
			x = (x*0x9e3779b97f4a7c15 + 1) & mask
			x ^= x >> (width/2 + 1)
		}
		if x < uint64(n) {
			return int(x)
		}
	}
}

// blockEvent is the store of one host block, whose numbers have fixed widths and are overwritten in place.
type blockEvent struct{ encoded, id, parent, hash, local []byte }

func newBlockEvent(who mockdynamo.Identity) blockEvent {
	const id, parent, hash, local = math.MaxUint32, 0xa1a1a1a1a1a1a1a1, 0xb2b2b2b2b2b2b2b2, 0xd3d3d3d3d3d3d3d3
	b := who.AppendEvent(nil, id, mockdynamo.Event{Kind: event.Stored, Tier: indexer.Host, HasParent: true, Parent: parent, Hashes: []uint64{hash}, Locals: []uint64{local}})
	find := func(x uint64) []byte { return b[bytes.Index(b, msgp.AppendUint64(nil, x))+1:] }
	return blockEvent{b, find(id), find(parent), find(hash), find(local)}
}

func (e *blockEvent) with(id int, parent, hash, local uint64) []byte {
	binary.BigEndian.PutUint32(e.id, uint32(id))
	binary.BigEndian.PutUint64(e.parent, parent)
	binary.BigEndian.PutUint64(e.hash, hash)
	binary.BigEndian.PutUint64(e.local, local)
	return e.encoded
}
