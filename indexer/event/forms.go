package event

// wireKey is a map event's key in its wire encoding.
type wireKey struct {
	raw string // header and text
	id  field
}

// mapEvent reads the n pairs of a map event, starting at offset i.
func (d *Decoder) mapEvent(b []byte, i, n int, ev *Event, f *fields) (int, error) {
	id := numFields // before the first key
	for range n {
		var err error
		prev, under := id, f.tag
		if k := &d.nextKey[under][prev]; len(k.raw) != 0 && len(b)-i >= len(k.raw) && string(b[i:i+len(k.raw)]) == k.raw {
			id = k.id
			i += len(k.raw)
		} else {
			start := i
			key, next, ok := readStr(b, i)
			if !ok {
				if i, err = skip(b, i); err == nil {
					i, err = skip(b, i)
				}
				if err != nil {
					return i, err
				}
				continue
			}
			id, i = parseField(key), next
			if id != fieldUnknown {
				d.nextKey[under][prev] = wireKey{raw: d.keys.get(b[start:next]), id: id}
			}
		}
		if i, err = d.read(b, i, id, ev, f); err != nil {
			return i, err
		}
	}
	return i, nil
}

// storedSlots lists the elements of an array store, starting with the tag. SGLang and vLLM use the same
// order. Decoder.tail reads any further elements.
var storedSlots = [...]field{
	fieldType, fieldHashes, fieldParent, fieldTokens, fieldBlockSize, fieldLoraID,
	fieldMedium, fieldLora, fieldExtra,
}

var removedSlots = [...]field{fieldType, fieldHashes, fieldMedium}

// arrayEvent reads the n elements of an array event, starting at offset i.
func (d *Decoder) arrayEvent(b []byte, i, n int, ev *Event, f *fields) (int, error) {
	name, next, ok := readStr(b, i)
	if n == 0 || !ok {
		f.bad = true
		return skipValues(b, i, n)
	}
	i = next
	f.tag = parseTag(name)
	var slots []field
	switch f.tag {
	case tagStored:
		slots = storedSlots[:]
	case tagRemoved:
		slots = removedSlots[:]
	case tagTierCleared:
		if n < 2 {
			return i, nil
		}
		next, err := d.read(b, i, fieldMedium, ev, f)
		if err != nil {
			return i, err
		}
		return skipValues(b, next, n-2)
	default:
		return skipValues(b, i, n-1)
	}
	var err error
	for slot := 1; slot < min(n, len(slots)); slot++ {
		if i, err = d.read(b, i, slots[slot], ev, f); err != nil {
			return i, err
		}
	}
	if n > len(slots) {
		return d.tail(b, i, len(slots), n, ev, f)
	}
	return i, nil
}

func skipValues(b []byte, i, n int) (int, error) {
	var err error
	for range n {
		if i, err = skip(b, i); err != nil {
			return i, err
		}
	}
	return i, nil
}

// tail reads the elements of an array event from index slot on, after those that all engines share. vLLM sends
// group_idx, kv_cache_spec_kind and kv_cache_spec_sliding_window there. Dynamo adds multimodal infos before
// them, and locality and source_kind after them. tail therefore identifies the elements by type:
//
//   - In a store, an array in the first position holds the multimodal infos.
//   - The first integer in the first two positions is the group, unless the kind precedes it.
//   - "LOCAL" and "REMOTE" are localities in any position.
//   - The first other string in the first three positions is the kind.
//   - In a store, an integer directly after the kind is the window.
func (d *Decoder) tail(b []byte, i, slot, n int, ev *Event, f *fields) (int, error) {
	base := slot
	var err error
	groupSeen, kindSeen, kindAt := false, false, -2
	for ; slot < n; slot++ {
		id := fieldUnknown
		switch {
		case i >= len(b):
		case slot == base && f.tag == tagStored && isArray(b[i]):
			id = fieldMultimodal
		case isInteger(b[i]) && !groupSeen && !kindSeen && slot < base+2:
			id, groupSeen = fieldGroup, true
		case isInteger(b[i]) && slot == kindAt+1 && f.tag == tagStored:
			id = fieldWindow
		case isString(b[i]):
			text, _, _ := readStr(b, i)
			switch string(text) {
			case "LOCAL", "REMOTE":
				id = fieldLocality
			default:
				if !kindSeen && slot <= base+2 {
					id, kindSeen, kindAt = fieldSpecKind, true, slot
				}
			}
		}
		if i, err = d.read(b, i, id, ev, f); err != nil {
			return i, err
		}
	}
	return i, nil
}

func isArray(c byte) bool { return c&0xf0 == 0x90 || c == tagArray16 || c == tagArray32 }

func isInteger(c byte) bool {
	return c < 0x80 || c >= 0xe0 || c >= tagU8 && c <= tagI64
}

func isString(c byte) bool {
	return c&0xe0 == 0xa0 || c >= tagStr8 && c <= tagStr32
}
