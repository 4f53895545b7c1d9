package pacedfleet

import (
	"encoding/binary"
	"fmt"
	"math"
	"time"

	"github.com/tinylib/msgp/msgp"

	"github.com/kvcluster/kvcluster/indexer"
)

// With Engine.Images, the first imageBlocks of every imageDistance blocks of a request are an image.
const imageBlocks, imageDistance = 16, 256

// stateGroupID precedes the full-attention group, as in vLLM's hybrid models.
const stateGroupID = 0

var media = [...]string{indexer.Device: "GPU", indexer.Host: "CPU", indexer.Disk: "STORAGE"}

// BlockBytes estimates the bytes that the store and the eviction of one block take in a plain model.
func BlockBytes(pageSize int) int {
	const tokenBytes, hashBytes, extraKeysBytes = 4, 9, 1
	e := newEncoder(Engine{}, pageSize)
	removed := hashBytes
	if e.singleRemovals() {
		removed += len(e.removals[0].before) + len(e.removals[0].after)
	}
	return pageSize*tokenBytes + hashBytes + extraKeysBytes + removed
}

// encoder writes batches as vLLM 0.36 does (see chaos/engines/recorded). It is immutable.
//
//   - Every cache group repeats a store with all its tokens, and names only the blocks that it keeps.
//   - Every block that leaves the device is an event of its own in each group.
//   - A lower tier stores one hash without tokens, or one chunk, per event. It removes blocks together.
//
// It does not use package encode, because copying encoded tokens and removals takes a fraction of the CPU.
type encoder struct {
	Engine
	pageSize     int
	sharedBlocks int // see span.parent
	fullGroupID  int
	removals     []removal // by group
}

// removal is the event that evicts one block from the device, without its hash.
type removal struct{ before, after []byte }

func newEncoder(engine Engine, pageSize int) *encoder {
	e := &encoder{Engine: engine, pageSize: pageSize, sharedBlocks: SystemTokens / pageSize}
	if engine.Group.exists() {
		e.fullGroupID = stateGroupID + 1
	}
	for group := range e.fullGroupID + 1 {
		w := beginEvent(nil, "BlockRemoved")
		w.list("block_hashes", 1)
		hashAt := len(w.b)
		w.text("medium", media[indexer.Device])
		w.number("group_idx", group)
		e.removals = append(e.removals, removal{w.b[:hashAt], w.b[hashAt:]})
	}
	return e
}

// singleRemovals is false for pages of one token. Only SGLang has those, and it removes them together.
func (e *encoder) singleRemovals() bool { return e.pageSize > 1 }

// holds reports whether a group stores a block of s.
func (e *encoder) holds(group int, s *span, block int) bool {
	return group == e.fullGroupID || e.Group.retains(s, block)
}

// eventList is the events of a batch.
type eventList struct {
	b     []byte
	count uint32
}

func (l *eventList) add(w eventWriter) {
	l.b = w.b
	l.count++
}

// appendBatch appends the payload of an update.
func (e *encoder) appendBatch(b []byte, u *update, now time.Time) []byte {
	const float64Code, list32Code, rank = 0xcb, 0xdd, 0
	b = append(msgp.AppendArrayHeader(b, 3), float64Code)
	b = binary.BigEndian.AppendUint64(b, math.Float64bits(float64(now.UnixMicro())/1e6))
	events := eventList{b: append(b, list32Code, 0, 0, 0, 0)}
	head := len(events.b)
	if u.tier == indexer.Device && e.singleRemovals() {
		e.removeSingly(&events, u)
	} else {
		e.removeTogether(&events, u)
	}
	for group := range e.fullGroupID + 1 {
		switch {
		case u.tier == indexer.Device:
			events.add(e.store(events.b, u.tier, group, &u.stored))
		case e.Chunk > 0:
			e.offloadChunks(&events, u, group)
		default:
			e.offloadHashes(&events, u, group)
		}
	}
	binary.BigEndian.PutUint32(events.b[head-4:], events.count)
	return append(events.b, rank)
}

func (e *encoder) removeSingly(events *eventList, u *update) {
	for s, block := range u.removedBlocks {
		for group, r := range e.removals {
			if e.holds(group, s, block) {
				events.b = append(msgp.AppendUint64(append(events.b, r.before...), s.hash(block)), r.after...)
				events.count++
			}
		}
	}
}

func (e *encoder) removeTogether(events *eventList, u *update) {
	for group := range e.fullGroupID + 1 {
		blocks := 0
		for s, block := range u.removedBlocks {
			if e.holds(group, s, block) {
				blocks++
			}
		}
		if blocks == 0 {
			continue
		}
		w := beginEvent(events.b, "BlockRemoved")
		w.list("block_hashes", blocks)
		for s, block := range u.removedBlocks {
			if e.holds(group, s, block) {
				w.b = msgp.AppendUint64(w.b, s.hash(block))
			}
		}
		w.text("medium", media[u.tier])
		w.number("group_idx", group)
		events.add(w)
	}
}

func (e *encoder) offloadChunks(events *eventList, u *update, group int) {
	for chunk := u.stored; chunk.from < u.stored.to; chunk.from = chunk.to {
		chunk.to = chunk.from + e.Chunk
		events.add(e.store(events.b, u.tier, group, &chunk))
	}
}

func (e *encoder) offloadHashes(events *eventList, u *update, group int) {
	s := &u.stored
	for block := s.from; block < s.to; block++ {
		if !e.holds(group, s, block) {
			continue
		}
		w := beginEvent(events.b, "BlockStored")
		w.list("block_hashes", 1)
		w.b = msgp.AppendUint64(w.b, s.hash(block))
		w.optional("parent_block_hash", 0)
		w.list("token_ids", 0)
		w.number("block_size", 0)
		writeOrigin(&w, u.tier, "")
		w.number("group_idx", group)
		events.add(w)
	}
}

func writeOrigin(w *eventWriter, tier indexer.Tier, adapter string) {
	var adapterID uint64
	if adapter != "" {
		adapterID = 1
	}
	w.optional("lora_id", adapterID)
	w.text("medium", media[tier])
	w.text("lora_name", adapter)
}

// store appends one group's store with tokens.
func (e *encoder) store(b []byte, tier indexer.Tier, group int, s *span) eventWriter {
	features := e.Engine
	if s.marker != 0 { // a plain query finds it
		features = Engine{}
	}
	named := 0
	for block := s.from; block < s.to; block++ {
		if e.holds(group, s, block) {
			named++
		}
	}
	w := beginEvent(b, "BlockStored")
	w.list("block_hashes", named)
	for block := s.from; block < s.to; block++ {
		if e.holds(group, s, block) {
			w.b = msgp.AppendUint64(w.b, s.hash(block))
		}
	}
	w.optional("parent_block_hash", s.parent(e.sharedBlocks))
	e.writeTokens(&w, s, features.Lookahead)
	w.number("block_size", e.pageSize)
	writeOrigin(&w, tier, features.Adapter)
	if tier == indexer.Device && named > 0 {
		w.list("extra_keys", named)
		for block := s.from; block < s.to; block++ {
			if e.holds(group, s, block) {
				w.b = e.appendExtraKeys(w.b, &features, s, block)
			}
		}
	}
	e.writeGroup(&w, group)
	if n := features.Lookahead; n > 0 {
		w.list("lookahead_token_ids", s.len())
		for end := s.from + 1; end <= s.to; end++ {
			w.b = pool().appendTokens(msgp.AppendArrayHeader(w.b, uint32(n)), s.start+end*e.pageSize, n)
		}
	}
	return w
}

// writeTokens begins every request with the look-ahead of the system prompt, which all must share.
func (e *encoder) writeTokens(w *eventWriter, s *span, lookahead int) {
	tokens, shared := s.len()*e.pageSize, 0
	if s.start != 0 && s.from == 0 {
		shared = lookahead
	}
	w.list("token_ids", tokens)
	w.b = pool().appendTokens(w.b, SystemTokens, shared)
	w.b = pool().appendTokens(w.b, s.firstToken(e.pageSize)+shared, tokens-shared)
}

func (e *encoder) writeGroup(w *eventWriter, group int) {
	w.number("group_idx", group)
	switch {
	case group == e.fullGroupID:
		w.text("kv_cache_spec_kind", "full_attention")
	case e.Group.isMamba():
		w.text("kv_cache_spec_kind", "mamba")
	default:
		w.text("kv_cache_spec_kind", "sliding_window")
		w.number("kv_cache_spec_sliding_window", e.Group.Window*e.pageSize)
	}
}

// appendExtraKeys appends the adapter's name, and an image with its offset from the block.
func (e *encoder) appendExtraKeys(b []byte, features *Engine, s *span, block int) []byte {
	const emptyList, int32Code = 0x90, 0xd2
	head := len(b)
	b = append(b, emptyList)
	if features.Adapter != "" {
		b[head]++
		b = appendText(b, features.Adapter)
	}
	if inside := block % imageDistance; features.Images && s.start != 0 && inside < imageBlocks {
		b[head]++
		b = appendText(msgp.AppendArrayHeader(b, 2), imageName(s.start, block-inside))
		b = binary.BigEndian.AppendUint32(append(b, int32Code), uint32(int32(-inside*e.pageSize)))
	}
	if b[head] == emptyList {
		b[head] = msgpackNil
	}
	return b
}

// imageName returns the identifier of the image that begins at a block of a request.
func imageName(start, block int) string {
	return fmt.Sprintf("%016x%048x", span{start: start}.hash(block), start)
}
