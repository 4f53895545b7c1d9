package event

import (
	"errors"
	"fmt"
	"math"
	"unsafe"
)

// DecoderConfig limits the resources that one payload may use. Zero values select the defaults.
type DecoderConfig struct {
	// MaxPayload is the largest payload in bytes; 0 = 64 MiB, the same as the transport's limit.
	MaxPayload int
	// MaxEvents, MaxHashes and MaxTokens limit one batch; 0 = 1 Mi, 4 Mi and 16 Mi. The defaults cap memory
	// at 192, 32 and 64 MiB for any payload. Extra keys take at most another 40 MiB. With a page size of 1,
	// each token can be an event, so evicting a prompt of a million tokens comes close to MaxEvents.
	MaxEvents, MaxHashes, MaxTokens int
	// MaxStrings bounds each of the two tables of interned strings (namespaces, and
	// everything else); 0 = 4,096.
	MaxStrings int
	// Retain is the most scratch memory, in bytes, that a decoder keeps between batches and after Rest;
	// 0 = 4 MiB.
	Retain int
	// KeepSparse keeps the tokens of a Mamba group's device store even if they do not match its hashes.
	KeepSparse bool
	// MergeRemovals turns consecutive removals of one block each from one tier, as vLLM sends them, into one
	// event per cache group, with Event.Merged. The hashes of each group keep their order.
	MergeRemovals bool
}

// Validate rejects negative limits.
func (c DecoderConfig) Validate() error {
	for _, l := range []struct {
		name  string
		value int
	}{
		{"MaxPayload", c.MaxPayload}, {"MaxEvents", c.MaxEvents}, {"MaxHashes", c.MaxHashes},
		{"MaxTokens", c.MaxTokens}, {"MaxStrings", c.MaxStrings}, {"Retain", c.Retain},
	} {
		if l.value < 0 {
			return fmt.Errorf("decoder config: %s is %d, must not be negative", l.name, l.value)
		}
	}
	return nil
}

func orDefault(v, def int) int {
	if v <= 0 {
		return def
	}
	return v
}

// Decoder turns payloads into batches. It reuses its memory, so the streams of one loop should share one
// Decoder. It is not safe for concurrent use: all fields belong to the calling goroutine.
type Decoder struct {
	cfg   DecoderConfig // with defaults applied; immutable after NewDecoder
	batch Batch         // the result of the latest Decode

	// Arenas that the events of the batch point into.
	events     []Event
	hashes     arena[uint64]
	tokens     arena[uint32]
	extra      []ExtraKey
	objects    []Object
	objectKeys arena[byte]
	lastTokens decodedTokens // the batch's latest list that is still in the arena
	series     series        // the open series of removals
	released   int           // bytes released to the garbage collector since the last Rest
	// announce, if set, is called for events before their batch is fully decoded; see Announce.
	announce func(hasParent bool, parent uint64, hashes []uint64)

	keys  interner // keys of map events
	names interner // LoRA names, salts and backends: few distinct values, used by most events
	other interner // sessions and multimodal identifiers: an unbounded set of values
	// nextKey[t][k] caches the wire bytes of the key that last followed key k in a map event of type t.
	// Engines write keys in a fixed order, so one comparison usually replaces parsing the key.
	nextKey [numTags][numFields + 1]wireKey
}

// NewDecoder returns a decoder; negative limits count as zero.
func NewDecoder(cfg DecoderConfig) *Decoder {
	cfg.MaxPayload = orDefault(cfg.MaxPayload, 64<<20)
	cfg.MaxEvents = orDefault(cfg.MaxEvents, 1<<20)
	cfg.MaxHashes = orDefault(cfg.MaxHashes, 4<<20)
	cfg.MaxTokens = orDefault(cfg.MaxTokens, 16<<20)
	cfg.MaxStrings = orDefault(cfg.MaxStrings, 4096)
	cfg.Retain = orDefault(cfg.Retain, 4<<20)
	d := &Decoder{cfg: cfg}
	d.hashes.max, d.tokens.max = cfg.MaxHashes, cfg.MaxTokens
	d.objectKeys.max = cfg.MaxPayload
	d.names.max = (cfg.MaxStrings + 1) / 2
	d.other.max = d.names.max
	d.keys.max = 2 * int(numFields)
	return d
}

// Announce registers f to be called for events while Decode is still reading their batch. For a store, f is
// called before the tokens, which are most of its bytes, with the hashes and the parent read so far. For a
// removal, f is called at the end of the event or series. The caller can use this to prefetch the memory for its hash
// lookups. The batch may still be rejected, and the store skipped. hashes is valid only until f returns.
func (d *Decoder) Announce(f func(hasParent bool, parent uint64, hashes []uint64)) { d.announce = f }

// Decode decodes one payload. The batch is valid until the next Decode or Rest, but its strings may be
// retained. It does not alias payload.
//
// An error means that the payload is not a well-formed event batch, and none of it may be applied. The error
// wraps ErrTruncated, ErrSyntax, ErrDepth, ErrEnvelope or ErrTooLarge. Events that are well-formed msgpack but
// unusable are omitted and counted in Skipped.
func (d *Decoder) Decode(payload []byte) (*Batch, error) {
	if err := d.decode(payload); err != nil {
		d.series.close()
		return nil, fmt.Errorf("decode payload of %d bytes: %w", len(payload), err)
	}
	d.batch.Events = d.events
	return &d.batch, nil
}

func (d *Decoder) decode(b []byte) error {
	d.reset()
	if len(b) > d.cfg.MaxPayload {
		return fmt.Errorf("%w: more than %d bytes", ErrTooLarge, d.cfg.MaxPayload)
	}
	var i int
	var err error
	if n, next, ok := arrayHeader(b, 0); ok {
		i, err = d.arrayEnvelope(b, next, n)
	} else if n, next, ok := mapHeader(b, 0); ok {
		i, err = d.mapEnvelope(b, next, n)
	} else if _, err = skip(b, 0); err == nil {
		err = errAt(ErrEnvelope, 0)
	}
	if err != nil {
		return err
	}
	d.batch.Trailing = i != len(b)
	return nil
}

// reset empties the arenas.
func (d *Decoder) reset() {
	d.batch = Batch{Rank: -1}
	d.shrink()
	d.events, d.extra = d.events[:0], d.extra[:0]
	d.hashes.reset()
	d.tokens.reset()
	d.lastTokens = decodedTokens{}
	d.objects = d.objects[:0]
	d.objectKeys.reset()
}

// shrink releases the arenas if a large batch has grown them beyond cfg.Retain.
func (d *Decoder) shrink() {
	const event, extra = int(unsafe.Sizeof(Event{})), int(unsafe.Sizeof(ExtraKey{}))
	n := cap(d.events)*event + cap(d.hashes.list)*8 + cap(d.tokens.list)*4 + cap(d.extra)*extra + d.series.bytes()
	n += cap(d.objects)*int(unsafe.Sizeof(Object{})) + cap(d.objectKeys.list)
	if n > d.cfg.Retain {
		d.objects, d.objectKeys.list = nil, nil
		d.series = series{}
		d.lastTokens = decodedTokens{}
		d.events, d.hashes.list, d.tokens.list, d.extra = nil, nil, nil, nil
		d.released += n
	}
}

// Rest invalidates the latest batch and releases scratch memory beyond Retain, so that an idle decoder does
// not hold the memory of a large batch. It returns the number of bytes released to the garbage collector
// since the previous Rest.
func (d *Decoder) Rest() (released int) {
	if len(d.batch.Events) > 0 {
		d.batch = Batch{Rank: -1}
	}
	d.shrink()
	released, d.released = d.released, 0
	return released
}

// arrayEnvelope reads the n elements of [ts, events, rank, ...], starting at offset i.
func (d *Decoder) arrayEnvelope(b []byte, i, n int) (int, error) {
	if n < 2 {
		if _, err := skip(b, 0); err != nil {
			return i, err
		}
		return i, fmt.Errorf("%w: %d slots", ErrEnvelope, n)
	}
	i, err := d.time(b, i)
	if err != nil {
		return i, err
	}
	if i, err = d.list(b, i); err != nil {
		return i, err
	}
	for slot := 2; slot < n; slot++ {
		if slot == 2 {
			i, err = d.rank(b, i)
		} else {
			i, err = skip(b, i)
		}
		if err != nil {
			return i, err
		}
	}
	return i, nil
}

// mapEnvelope reads the n pairs of an envelope in map form, starting at offset i.
func (d *Decoder) mapEnvelope(b []byte, i, n int) (int, error) {
	var err error
	seen := false
	for range n {
		key, next, ok := readStr(b, i)
		if !ok {
			if next, err = skip(b, i); err != nil {
				return i, err
			}
		}
		i = next
		switch string(key) {
		case "ts":
			i, err = d.time(b, i)
		case "events":
			if seen {
				return i, fmt.Errorf("%w: two lists of events", ErrEnvelope)
			}
			seen = true
			i, err = d.list(b, i)
		case "data_parallel_rank", "attn_dp_rank", "dp_rank", "rank":
			i, err = d.rank(b, i)
		default:
			i, err = skip(b, i)
		}
		if err != nil {
			return i, err
		}
	}
	if !seen {
		return i, fmt.Errorf("%w: no events", ErrEnvelope)
	}
	return i, nil
}

// mismatch returns the error for an unexpected value at offset i of the envelope: the structural error if the
// value is malformed, and ErrEnvelope otherwise.
func mismatch(b []byte, i int, what string) error {
	if _, err := skip(b, i); err != nil {
		return err
	}
	return fmt.Errorf("%w: %s at byte %d", ErrEnvelope, what, i)
}

// time reads the timestamp.
func (d *Decoder) time(b []byte, i int) (int, error) {
	if isNil(b, i) {
		return i + 1, nil
	}
	t, next, ok := readNumber(b, i)
	if !ok {
		return i, mismatch(b, i, "timestamp is not a number")
	}
	d.batch.Time = toSeconds(t)
	return next, nil
}

// PeekTime returns Batch.Time of a payload in array form, without decoding its events. Other payloads give 0.
func PeekTime(payload []byte) float64 {
	if len(payload) < 2 || payload[0]&0xf0 != 0x90 {
		return 0
	}
	t, _, _ := readNumber(payload, 1)
	return toSeconds(t)
}

// toSeconds infers milliseconds, microseconds or nanoseconds since 1970 from a timestamp's magnitude.
func toSeconds(t float64) float64 {
	switch {
	case !(t > 0) || math.IsInf(t, 0):
		t = 0
	case t > 1e17:
		t /= 1e9
	case t > 1e14:
		t /= 1e6
	case t > 1e11:
		t /= 1e3
	}
	return t
}

func (d *Decoder) rank(b []byte, i int) (int, error) {
	if isNil(b, i) {
		return i + 1, nil
	}
	v, neg, next, ok := readInt(b, i)
	if !ok || neg || v > math.MaxUint32 {
		return i, mismatch(b, i, "rank is not a small non-negative integer")
	}
	d.batch.Rank = int64(v)
	return next, nil
}

// minEvent is the size in bytes of the smallest usable event: ["BlockStored", []].
const minEvent = 14

// list reads the events.
func (d *Decoder) list(b []byte, i int) (int, error) {
	n, next, ok := arrayHeader(b, i)
	if !ok {
		return i, mismatch(b, i, "events are not an array")
	}
	i = next
	if n > d.cfg.MaxEvents {
		return i, fmt.Errorf("%w: %d events, at most %d can be in one batch", ErrTooLarge, n, d.cfg.MaxEvents)
	}
	for n > 0 {
		if len(d.events) == cap(d.events) {
			d.growEvents(min(n, (len(b)-i)/minEvent))
		}
		next, err := d.event(b, i)
		if err != nil {
			return i, err
		}
		i = next
		n--
		if d.series.n > 0 {
			var merged int
			merged, i = d.series.extend(b, i, n)
			n -= merged
		}
	}
	return i, d.endSeries()
}

// fewEvents is more than most batches have once their removals are merged.
const fewEvents = 256

// growEvents makes room for the next event, of at most left usable ones. Beyond fewEvents it allocates once, because
// repeated growth would leave several times the final size as garbage. The extra element is needed because an event
// is decoded in place before it is known to be usable.
func (d *Decoder) growEvents(left int) {
	size := max(16, len(d.events)+left+1)
	if len(d.events) < fewEvents {
		size = min(size, fewEvents)
	}
	d.events = append(make([]Event, 0, size), d.events...)
}

// errShape means that a field has the wrong type or shape. It causes the event to be skipped, but does not
// reject the batch.
var errShape = errors.New("unexpected shape")

// event decodes one event. It appends the event to the batch or counts the reason for skipping it.
func (d *Decoder) event(b []byte, i int) (int, error) {
	ev := &d.events[:len(d.events)+1][len(d.events)]
	*ev = Event{Group: -1}
	f := fields{}
	hashes, tokens, extra := len(d.hashes.list), len(d.tokens.list), len(d.extra)

	var err error
	next := i
	if n, body, ok := mapHeader(b, i); ok {
		next, err = d.mapEvent(b, body, n, ev, &f)
	} else if n, body, ok := arrayHeader(b, i); ok {
		next, err = d.arrayEvent(b, body, n, ev, &f)
	} else {
		f.bad = true
		next, err = skip(b, i)
	}
	if err != nil {
		return i, err
	}
	reason, use := d.finish(b, ev, &f)
	if !use {
		d.batch.Skipped[reason]++
		if reason == SkipMalformed && f.tag != tagStored || reason == SkipMedium && f.tag == tagTierCleared && !f.hasMedium {
			d.batch.LostRemovals++
		}
		if f.tag == tagStored && f.locality != localityElsewhere {
			d.batch.LostStores[lostTier(ev, &f)]++
		}
		d.hashes.rollback(hashes)
		d.tokens.rollback(tokens)
		d.lastTokens = decodedTokens{}
		d.extra = d.extra[:extra]
		return next, nil
	}
	d.events = d.events[:len(d.events)+1]
	written := f.lowerCPU && ev.Kind == Stored && ev.Group >= 0
	ofTenant := ev.Kind == Cleared && f.tenantAt != 0
	if written || ofTenant || len(f.objectKey) > 0 || ev.Backend != "" {
		d.addObject(b, &f, written)
	}
	if d.cfg.MergeRemovals && (ev.Kind == Removed || d.series.n > 0) {
		added, err := d.addToSeries(b, i, next, f.hashesAt)
		if added || err != nil {
			return next, err
		}
	}
	if ev.Kind == Removed && d.announce != nil {
		d.announce(false, 0, ev.Hashes)
	}
	return next, nil
}
