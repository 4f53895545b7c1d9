package dynamo

import (
	"encoding/binary"
	"errors"
	"slices"

	"github.com/tinylib/msgp/msgp"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/event"
)

// Topic is the ZeroMQ topic of KV events.
const Topic = "kv-events"

// maxEventID is the highest ID that fits into indexer.Sequence.
const maxEventID = 1<<61 - 2

// tierNames are Dynamo's names of the tiers, by indexer.Tier.
var tierNames = [...]string{"device", "host_pinned", "disk", "external"}

// Message is one message of the event plane. It aliases the frames.
type Message struct {
	Publisher uint64
	Time      float64 // when it was published, in seconds since 1970; 0 = unknown
	Events    Events
}

// Events is a list of encoded events, which Decoder.Next consumes.
type Events struct {
	n    int
	rest []byte
}

// Len returns the number of remaining events.
func (e *Events) Len() int { return e.n }

// ParseMessage reads the frames [topic][publisher][sequence][1, length, envelope].
func ParseMessage(frames [][]byte) (Message, error) {
	m, events, err := parseEnvelope(frames)
	if err != nil {
		return m, err
	}
	payload := reader{rest: events}
	if payload.is(msgp.MapType) {
		return m, malformed("the payload is a single event, as before Dynamo 1.4; upgrade the worker")
	}
	m.Events.n = payload.array()
	m.Events.rest = payload.rest
	return m, payload.err
}

// parseEnvelope reads what the messages of all topics have in common.
func parseEnvelope(frames [][]byte) (m Message, payload []byte, err error) {
	if len(frames) != 4 {
		return m, nil, malformed("a message has %d frames, expected 4", len(frames))
	}
	f := frames[3]
	if len(f) < 5 || f[0] != 1 || int64(binary.BigEndian.Uint32(f[1:])) != int64(len(f)-5) {
		return m, nil, malformed("the last frame is not an envelope of version 1")
	}
	r := reader{rest: f[5:]}
	for key := range r.fields {
		switch string(key) {
		case "publisher_id":
			m.Publisher = r.uint()
		case "published_at":
			m.Time = float64(r.uint()) / 1000
		case "payload":
			payload = r.bytes()
		default:
			r.skip()
		}
	}
	return m, payload, r.err
}

// Decoder turns events into batches. Its results are valid until Reset, Decode or Rest. The zero value is ready.
type Decoder struct {
	batch          event.Batch
	hashes, locals []uint64   // back the batch's events
	lists          [][]uint64 // the events point to these parts of locals
}

// Event is one event of a list.
type Event struct {
	ID      uint64
	Payload []byte // for Decode; it aliases the list
	Batch   event.Batch
}

// Resets reports whether the event clears the rank, so that no earlier event matters.
func (e Event) Resets() bool {
	return len(e.Batch.Events) == 1 && e.Batch.Events[0].Kind == event.Cleared
}

// Next decodes the first event of a list, and removes it. An error empties the list.
func (d *Decoder) Next(list *Events) (Event, error) {
	from := len(d.batch.Events)
	d.batch.Skipped = event.SkipCounts{}
	r := reader{rest: list.rest}
	id := d.event(&r)
	if r.err == nil && (id == 0 || id > maxEventID) {
		r.err = malformed("invalid event ID %d", id)
	}
	if r.err != nil {
		*list = Events{}
		return Event{}, r.err
	}
	payload := list.rest[:len(list.rest)-len(r.rest)]
	list.n, list.rest = list.n-1, r.rest
	return Event{id, payload, event.Batch{Rank: -1, Events: d.batch.Events[from:], Skipped: d.batch.Skipped}}, nil
}

// Decode decodes Event.Payload or Recovery.Dump. The batch of a dump begins with a clear.
func (d *Decoder) Decode(payload []byte) (event.Batch, error) {
	d.Reset()
	r := reader{rest: payload}
	if !r.is(msgp.ArrayType) {
		d.event(&r)
		return d.batch, r.err
	}
	d.batch.Events = append(d.batch.Events, event.Event{Kind: event.Cleared, Tier: indexer.AllTiers, Group: -1})
	for n := r.array(); n > 0 && r.err == nil; n-- {
		d.event(&r)
	}
	parentsFirst(d.batch.Events)
	return d.batch, r.err
}

// keptHashes and keptEvents limit the buffers that outlive Rest.
const keptHashes, keptEvents = 64 << 10, 1 << 10

// Rest releases the buffers that a dump has enlarged.
func (d *Decoder) Rest() {
	if cap(d.hashes) > keptHashes || cap(d.batch.Events) > keptEvents {
		*d = Decoder{}
	}
}

// Reset lets the decoder reuse the memory of its results.
func (d *Decoder) Reset() {
	d.batch = event.Batch{Rank: -1, Events: d.batch.Events[:0]}
	d.hashes, d.locals, d.lists = d.hashes[:0], d.locals[:0], d.lists[:0]
}

// event adds one event to the batch, or counts it as skipped, and returns its ID.
func (d *Decoder) event(r *reader) (id uint64) {
	ev, known, own := event.Event{Group: -1}, true, true
	class := attentionClass
	for key := range r.fields {
		switch string(key) {
		case "storage_tier":
			ev.Tier, known = tierNamed(r.text())
		case "residency_domain":
			own = r.null() || string(r.text()) == "worker"
		case "event":
			id, class = d.body(r, &ev)
		default:
			r.skip()
		}
	}
	switch b := &d.batch; {
	case !own:
		b.Skipped[event.SkipForeign]++
	case ev.Kind == 0:
		b.Skipped[event.SkipUnknownTag]++
	case ev.Kind == event.Cleared:
		ev.Tier = indexer.AllTiers
		b.Events = append(b.Events, ev)
	case class == recurrentClass:
		b.Skipped[event.SkipIgnored]++
	case class == unknownClass:
		b.Skipped[event.SkipUnknownTag]++
	case !known:
		b.Skipped[event.SkipMedium]++
	case len(ev.Hashes) > 0:
		b.Events = append(b.Events, ev)
	}
	return id
}

func tierNamed(name []byte) (indexer.Tier, bool) {
	for t, known := range tierNames {
		if string(name) == known {
			return indexer.Tier(t), true
		}
	}
	return 0, false
}

// groupClass is the kind of cache group that an event describes. Only attention is indexed: the other groups repeat
// its hashes, and evict them at other times.
type groupClass uint8

const (
	attentionClass groupClass = iota // also that of an event without cache_group
	recurrentClass
	unknownClass
)

func readClass(r *reader) groupClass {
	if r.null() {
		return attentionClass
	}
	if !r.is(msgp.StrType) {
		r.skip()
		return unknownClass
	}
	switch string(r.text()) {
	case "attention", "Attention":
		return attentionClass
	case "recurrent", "Recurrent":
		return recurrentClass
	}
	return unknownClass
}

func (d *Decoder) body(r *reader, ev *event.Event) (id uint64, class groupClass) {
	for key := range r.fields {
		switch string(key) {
		case "event_id":
			id = r.uint()
		case "data":
			d.data(r, ev)
		case "cache_group":
			class = readClass(r)
		default:
			r.skip()
		}
	}
	return id, class
}

func (d *Decoder) data(r *reader, ev *event.Event) {
	if r.is(msgp.StrType) {
		if string(r.text()) == "cleared" {
			ev.Kind = event.Cleared
		}
		return
	}
	for key := range r.fields {
		switch string(key) {
		case "stored":
			d.stored(r, ev)
		case "removed":
			d.removed(r, ev)
		default:
			r.skip()
		}
	}
}

func (d *Decoder) removed(r *reader, ev *event.Event) {
	from := len(d.hashes)
	for key := range r.fields {
		if string(key) == "block_hashes" {
			d.hashes = r.uints(d.hashes)
		} else {
			r.skip()
		}
	}
	ev.Kind, ev.Hashes, ev.Locals = event.Removed, d.hashes[from:len(d.hashes):len(d.hashes)], nil
}

func (d *Decoder) stored(r *reader, ev *event.Event) {
	hashes, locals := len(d.hashes), len(d.locals)
	for key := range r.fields {
		switch string(key) {
		case "parent_hash":
			ev.HasParent = !r.null()
			if ev.HasParent {
				ev.Parent = r.uint()
			}
		case "blocks":
			d.blocks(r)
		default:
			r.skip()
		}
	}
	d.lists = append(d.lists, d.locals[locals:len(d.locals):len(d.locals)])
	ev.Kind, ev.Hashes, ev.Locals = event.Stored, d.hashes[hashes:len(d.hashes):len(d.hashes)], &d.lists[len(d.lists)-1]
}

// Nearly every block has these bytes around its two hashes.
const (
	blockHead   = "\x83\xaablock_hash\xcf"
	blockMiddle = "\xabtokens_hash\xcf"
	blockTail   = "\xadmm_extra_info\xc0"
	localAt     = len(blockHead) + 8 + len(blockMiddle)
	blockBytes  = localAt + 8 + len(blockTail)
)

var errBlock = errors.New("a block lacks block_hash or tokens_hash")

func (d *Decoder) blocks(r *reader) {
	for n := r.array(); n > 0 && r.err == nil; n-- {
		if b := r.rest; len(b) >= blockBytes && string(b[:len(blockHead)]) == blockHead &&
			string(b[len(blockHead)+8:localAt]) == blockMiddle && string(b[localAt+8:blockBytes]) == blockTail {
			d.hashes = append(d.hashes, binary.BigEndian.Uint64(b[len(blockHead):]))
			d.locals = append(d.locals, binary.BigEndian.Uint64(b[localAt:]))
			r.rest = b[blockBytes:]
			continue
		}
		var hash, local uint64
		var hasHash, hasLocal bool
		for key := range r.fields {
			switch string(key) {
			case "block_hash":
				hash, hasHash = r.uint(), true
			case "tokens_hash":
				local, hasLocal = r.uint(), true
			default:
				r.skip()
			}
		}
		if !hasHash || !hasLocal {
			r.fail(errBlock)
		}
		d.hashes, d.locals = append(d.hashes, hash), append(d.locals, local)
	}
}

// parentsFirst reorders a dump so that each store follows the store of its parent. A dump lists the lower tiers
// as single blocks in no order, and a translator keeps only a bounded number of orphans. No store moves across a
// removal.
func parentsFirst(events []event.Event) {
	for len(events) > 0 {
		n := slices.IndexFunc(events, func(ev event.Event) bool { return ev.Kind != event.Stored })
		if n < 0 {
			n = len(events)
		}
		if n > 1 {
			orderStores(events[:n])
		}
		events = events[min(n+1, len(events)):]
	}
}

func orderStores(stores []event.Event) {
	const absent = -1
	storeOf := make(map[uint64]int, len(stores)) // by parent: the first store that has that block
	for i := range stores {
		if stores[i].HasParent {
			storeOf[stores[i].Parent] = absent
		}
	}
	for i := range stores {
		for _, h := range stores[i].Hashes {
			if storeOf[h] == absent {
				storeOf[h] = i
			}
		}
	}
	ordered, taken := make([]event.Event, 0, len(stores)), make([]bool, len(stores))
	for i := range stores {
		from := len(ordered)
		for at := i; at != absent && !taken[at]; at = storeOf[stores[at].Parent] {
			ordered, taken[at] = append(ordered, stores[at]), true
			if !stores[at].HasParent {
				break
			}
		}
		slices.Reverse(ordered[from:])
	}
	copy(stores, ordered)
}
