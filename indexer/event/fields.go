package event

// field identifies an element of an array event or a key of a map event.
type field uint8

const (
	fieldUnknown field = iota
	fieldType
	fieldHashes
	fieldParent
	fieldTokens
	fieldBlockSize
	fieldLoraID
	fieldMedium
	fieldLora // lora_name; in arrays possibly SGLang's map instead
	fieldExtra
	fieldGroup
	fieldSpecKind
	fieldWindow
	fieldLookahead
	fieldSalt
	fieldLocality
	fieldOwner
	fieldSession
	fieldMultimodal // Dynamo's block_mm_infos
	// Fields that only Mooncake sends.
	fieldEventType
	fieldSeqHashes
	fieldParentHash
	fieldObjectKey
	fieldBaseIndex
	fieldBackend
	fieldTenant

	numFields
)

func parseField(key []byte) field {
	switch string(key) {
	case "type":
		return fieldType
	case "block_hashes":
		return fieldHashes
	case "parent_block_hash":
		return fieldParent
	case "token_ids":
		return fieldTokens
	case "block_size":
		return fieldBlockSize
	case "lora_id":
		return fieldLoraID
	case "medium":
		return fieldMedium
	case "lora_name":
		return fieldLora
	case "extra_keys":
		return fieldExtra
	case "group_idx":
		return fieldGroup
	case "kv_cache_spec_kind":
		return fieldSpecKind
	case "kv_cache_spec_sliding_window":
		return fieldWindow
	case "lookahead_token_ids":
		return fieldLookahead
	case "cache_salt", "additional_salt":
		return fieldSalt
	case "locality":
		return fieldLocality
	case "ownership":
		return fieldOwner
	case "session_id":
		return fieldSession
	case "block_mm_infos":
		return fieldMultimodal
	case "event_type":
		return fieldEventType
	case "seq_hashes":
		return fieldSeqHashes
	case "parent_hash":
		return fieldParentHash
	case "object_key":
		return fieldObjectKey
	case "base_block_idx":
		return fieldBaseIndex
	case "backend_id":
		return fieldBackend
	case "tenant_id":
		return fieldTenant
	}
	return fieldUnknown
}

// fields holds the parse state of one event that is not part of Event. Map keys can come in any order, so
// the event is validated only after all fields are read (see finish).
type fields struct {
	tag       tag  // from the type field or the first array element
	eventType tag  // from Mooncake's event_type; used if there is no tag
	bad       bool // some field has a wrong type or shape

	hasMedium   bool // the event has a medium
	mediumKnown bool // ParseMedium recognized it
	lowerCPU    bool // it is "cpu"; see Object.Written
	foreign     bool // ownership names an unknown backend
	inMiddle    bool // base_block_idx is not 0, so the blocks are not at the root even without a parent
	locality    locality
	blockSize   uint64

	hashesAt  int      // offset of block_hashes, or 0 if it is absent
	seqHashes []uint64 // used when there are no block_hashes
	hasSeq    bool     // seq_hashes is present
	objectKey []byte   // Mooncake's object_key; aliases the payload
	tenantAt  int      // offset of tenant_id, or 0
	guessed   bool     // the hash is from objectKey

	hasExtra bool // extra_keys is a list
	// Offsets of the per-block lists, or 0 if a list is absent or has only nils.
	extraAt, multimodalAt, lookaheadAt int
}

// field decodes the value of one field at offset i. It returns errShape if the value has the wrong type or
// shape, and the caller must then skip the value.
func (d *Decoder) field(b []byte, i int, id field, ev *Event, f *fields) (next int, err error) {
	if isNil(b, i) {
		return i + 1, nil // nil is equivalent to absent for every field
	}
	var ok bool
	var text []byte
	switch id {
	case fieldType:
		f.tag = tagNone
		if text, next, ok = readStr(b, i); ok {
			f.tag = parseTag(text)
		}
	case fieldEventType:
		if text, next, ok = readStr(b, i); ok {
			f.eventType = parseEventType(text)
		}
	case fieldHashes:
		ev.Hashes, next, err = d.hashList(b, i)
		f.hashesAt = i
		return next, err
	case fieldSeqHashes:
		f.seqHashes, next, err = d.hashList(b, i)
		f.hasSeq = true
		return next, err
	case fieldParent, fieldParentHash:
		var h uint64
		if h, next, ok = readHash(b, i); ok {
			ev.Parent, ev.HasParent = h, true
		}
	case fieldTokens:
		if d.announce != nil && len(ev.Hashes) > 0 {
			d.announce(ev.HasParent, ev.Parent, ev.Hashes)
		}
		ev.Tokens, ev.Bigram, next, err = d.tokenList(b, i)
		return next, err
	case fieldBlockSize:
		var neg bool
		f.blockSize, neg, next, ok = readInt(b, i)
		ok = ok && !neg
	case fieldLoraID:
		var v uint64
		v, _, next, ok = readInt(b, i)
		ev.LoraID = int64(v)
	case fieldMedium:
		if text, next, ok = readStr(b, i); ok {
			f.hasMedium = true
			f.lowerCPU = string(text) == "cpu"
			ev.Tier, f.mediumKnown = ParseMedium(text)
		}
	case fieldLora:
		if n, body, isMap := mapHeader(b, i); isMap {
			return d.metadata(b, body, n, ev, f)
		}
		if text, next, ok = readStr(b, i); ok {
			ev.LoraName = d.names.get(text)
		}
	case fieldExtra:
		f.hasExtra = true
		return perBlock(b, i, &f.extraAt)
	case fieldLookahead:
		return perBlock(b, i, &f.lookaheadAt)
	case fieldWindow:
		var v uint64
		var neg bool
		v, neg, next, ok = readInt(b, i)
		ok = ok && !neg && v <= maxWindow
		ev.SlidingWindow = uint32(v)
	case fieldMultimodal:
		return perBlock(b, i, &f.multimodalAt)
	case fieldGroup:
		var v uint64
		var neg bool
		v, neg, next, ok = readInt(b, i)
		ok = ok && !neg && v <= maxGroup
		ev.Group = int64(v)
	case fieldSpecKind:
		if text, next, ok = readStr(b, i); ok {
			ev.SpecKind, ev.Recurrent = parseSpecKind(text), string(text) == "mamba"
		}
	case fieldSalt:
		if text, next, ok = readStr(b, i); ok {
			ev.Salt = d.names.get(text)
		}
	case fieldLocality:
		if text, next, ok = readStr(b, i); ok {
			f.locality = parseLocality(text)
		}
	case fieldOwner:
		text, next, ok = readStr(b, i)
		f.foreign, ev.Owned = string(text) != ownerKVCR, true
	case fieldSession:
		if text, next, ok = readStr(b, i); ok {
			ev.Session = d.other.get(text)
		}
	case fieldObjectKey:
		f.objectKey, next, ok = readStr(b, i)
	case fieldBaseIndex:
		var v uint64
		v, _, next, ok = readInt(b, i)
		f.inMiddle = v != 0
	case fieldBackend:
		if text, next, ok = readStr(b, i); ok {
			ev.Backend = d.names.get(text)
		}
	case fieldTenant:
		f.tenantAt = i
		return skip(b, i)
	default:
		return skip(b, i)
	}
	if !ok {
		return i, errShape
	}
	return next, nil
}

// maxGroup is far beyond any model's number of cache groups.
const maxGroup = 1 << 31

// maxWindow is far beyond any model's sliding window, in tokens.
const maxWindow = 1 << 31

// ownerKVCR is the only storage backend that released engines name. It runs on the engine's
// host and sends one removal for each store.
const ownerKVCR = "kvcr"

// read calls field. If the value has the wrong shape, it skips the value and marks the event as bad.
func (d *Decoder) read(b []byte, i int, id field, ev *Event, f *fields) (int, error) {
	next, err := d.field(b, i, id, ev, f)
	if err == errShape {
		f.bad = true
		return skip(b, i)
	}
	return next, err
}

// metadata reads the map that SGLang 0.5.18 to 0.5.20 puts where vLLM has lora_name.
func (d *Decoder) metadata(b []byte, i, n int, ev *Event, f *fields) (int, error) {
	var err error
	for range n {
		key, next, ok := readStr(b, i)
		if !ok {
			if next, err = skip(b, i); err != nil {
				return i, err
			}
		}
		id := fieldUnknown
		switch string(key) {
		case "cache_salt":
			id = fieldSalt
		case "lora_name":
			// Accept only a name: a nested map would cause recursion.
			if _, _, isMap := mapHeader(b, next); !isMap {
				id = fieldLora
			}
		}
		if i, err = d.read(b, next, id, ev, f); err != nil {
			return i, err
		}
	}
	return i, nil
}
