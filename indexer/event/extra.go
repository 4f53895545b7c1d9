package event

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"slices"

	"github.com/kvcluster/kvcluster/indexer/blockhash"
)

// saltPrefix marks a salt among extra keys, by Dynamo's convention.
var saltPrefix = []byte("dynamo-cache-salt:")

// perBlock skips a list with one entry per block. If any entry is not nil, it saves the list's offset in
// *where, because the entries can be interpreted only after the other fields are known. Text-only stores
// send a list of nils, which takes the fast path.
func perBlock(b []byte, i int, where *int) (int, error) {
	n, p, ok := arrayHeader(b, i)
	if !ok {
		return i, errShape
	}
	end := p + n
	const eightNils = 0xc0c0c0c0c0c0c0c0
	for p+8 <= end && binary.LittleEndian.Uint64(b[p:]) == eightNils {
		p += 8
	}
	for p < end && b[p] == tagNil {
		p++
	}
	if p == end {
		return p, nil
	}
	*where = i
	return skip(b, i)
}

// extras sets ev.Extra, ordered by block. It returns false if the event is malformed.
func (d *Decoder) extras(b []byte, ev *Event, f *fields) bool {
	from := len(d.extra)
	if f.extraAt != 0 && !d.eachBlock(b, f.extraAt, ev, (*Decoder).blockKeys) {
		return false
	}
	keys := len(d.extra)
	if f.multimodalAt != 0 && !d.eachBlock(b, f.multimodalAt, ev, (*Decoder).blockItems) {
		return false
	}
	if len(d.extra) == from {
		return true
	}
	ev.Extra = d.extra[from:len(d.extra):len(d.extra)]
	if keys > from && len(d.extra) > keys {
		slices.SortStableFunc(ev.Extra, func(x, y ExtraKey) int { return cmp.Compare(x.Block, y.Block) })
	}
	return true
}

// eachBlock calls read for each block's entry in the list at offset i. The list must be well-formed msgpack.
func (d *Decoder) eachBlock(b []byte, i int, ev *Event, read func(d *Decoder, b []byte, i, block int, ev *Event) (int, bool)) bool {
	n, i, _ := arrayHeader(b, i)
	if n != len(ev.Hashes) {
		// The entries cannot be assigned to blocks. That is an error unless the group is not indexed anyway.
		return ev.SpecKind == SpecOther
	}
	for block := range n {
		var ok bool
		if i, ok = read(d, b, i, block, ev); !ok {
			return false
		}
	}
	return true
}

// blockKeys classifies the extra keys of one block, which are nil, a list or a single key. It drops nils and
// the LoRA name. A tagged salt in the first block becomes the event's salt. All other keys go to Extra.
func (d *Decoder) blockKeys(b []byte, i, block int, ev *Event) (int, bool) {
	if isNil(b, i) {
		return i + 1, true
	}
	n, body, list := arrayHeader(b, i)
	if !list {
		n, body = 1, i
	}
	i = body
	loraSeen := false
	for range n {
		start := i
		i, _ = skip(b, i)
		raw := b[start:i]
		if raw[0] == tagNil {
			continue
		}
		k := ExtraKey{Block: block}
		if text, _, ok := readStr(raw, 0); ok {
			if !loraSeen && ev.LoraName != "" && string(text) == ev.LoraName {
				loraSeen = true
				continue
			}
			if salt, tagged := bytes.CutPrefix(text, saltPrefix); tagged && block == 0 {
				if ev.Salt != "" && ev.Salt != string(salt) {
					return i, false // two salts
				}
				ev.Salt = d.names.get(salt)
				continue
			} else if tagged && ev.Salt == string(salt) {
				continue
			}
			k.Text, k.Digest = d.other.get(text), blockhash.ItemHash(text)
		} else {
			d.otherKey(raw, &k)
		}
		if !d.addExtra(k) {
			return i, false
		}
	}
	return i, true
}

// maxExtra limits the extra keys of one batch to 40 MiB. Engines send only a few per block with an image. An
// event that would exceed the limit is skipped as malformed.
const maxExtra = 1 << 20

func (d *Decoder) addExtra(k ExtraKey) bool {
	if len(d.extra) >= maxExtra {
		return false
	}
	if n := len(d.extra); n == cap(d.extra) {
		d.extra = append(make([]ExtraKey, 0, min(max(2*n, 16), maxExtra)), d.extra...)
	}
	d.extra = append(d.extra, k)
	return true
}

// otherKey reads a key that is not a string: a digest, [identifier, offset], or an unknown shape. An unknown
// shape is hashed as raw bytes, so that it still distinguishes its block.
func (d *Decoder) otherKey(raw []byte, k *ExtraKey) {
	if digest, _, ok := readBin(raw, 0); ok {
		k.Digest = blockhash.ItemHash(digest)
		return
	}
	k.HasOffset = true
	if n, i, ok := arrayHeader(raw, 0); ok && n == 2 {
		if text, i, ok := readStr(raw, i); ok && isInteger(raw[i]) {
			k.Text, k.Digest = d.other.get(text), blockhash.ItemHash(text)
			return
		}
		if digest, i, ok := readBin(raw, i); ok && isInteger(raw[i]) {
			k.Digest = blockhash.ItemHash(digest)
			return
		}
	}
	k.Digest = blockhash.ItemHash(raw)
}

// blockItems reads Dynamo's multimodal info for one block: {mm_objects: [{mm_hash: h}]}, or its array form.
// An unknown shape is hashed as raw bytes, so that it still distinguishes its block.
func (d *Decoder) blockItems(b []byte, i, block int, ev *Event) (int, bool) {
	next, _ := skip(b, i)
	if isNil(b, i) {
		return next, true
	}
	objects := member(b, i, "mm_objects")
	n, at, ok := arrayHeader(b, objects)
	if objects == 0 || !ok {
		return next, d.addExtra(ExtraKey{Block: block, Digest: blockhash.ItemHash(b[i:next]), HasOffset: true})
	}
	for range n {
		k := ExtraKey{Block: block, HasOffset: true}
		end, _ := skip(b, at)
		if h := member(b, at, "mm_hash"); h != 0 {
			k.Digest, _, _, ok = readInt(b, h)
		} else {
			ok = false
		}
		if !ok {
			k.Digest = blockhash.ItemHash(b[at:end])
		}
		if !d.addExtra(k) {
			return next, false
		}
		at = end
	}
	return next, true
}

// member returns the offset of the named value in the map at offset i. If an array is there instead (a struct
// without field names), it returns the offset of the first element. Otherwise it returns 0. The value at i
// must be well-formed msgpack.
func member(b []byte, i int, name string) int {
	if n, at, ok := arrayHeader(b, i); ok && n > 0 {
		return at
	}
	n, at, _ := mapHeader(b, i)
	for range n {
		key, _, _ := readStr(b, at)
		at, _ = skip(b, at)
		if string(key) == name {
			return at
		}
		at, _ = skip(b, at)
	}
	return 0
}
