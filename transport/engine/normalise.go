package engine

import "github.com/kvcluster/kvcluster/indexer"

// finish judges an event whose bytes have all been read.
func (d *Decoder) finish(b []byte, ev *Event, f *fields) (SkipReason, bool) {
	if f.tag == tagNone {
		f.tag = f.eventType
	}
	switch {
	case f.tag == tagIgnored:
		return SkipIgnored, false
	case f.tag == tagUnknown:
		return SkipUnknownTag, false
	case f.tag == tagNone || f.bad && f.tag != tagCleared:
		// A clear is a clear whatever else it says: to drop it would overcount.
		return SkipMalformed, false
	case f.foreign || ev.Owned && (ev.Tier == indexer.Device || f.tag == tagCleared || f.tag == tagTierCleared):
		// A backend neither holds device blocks nor clears the engine's own.
		return SkipForeign, false
	case f.locality == localityElsewhere:
		return SkipNotLocal, false
	case f.mediumSaid && !f.mediumKnown && f.tag != tagCleared:
		return SkipMedium, false
	}
	switch f.tag {
	case tagCleared:
		*ev = Event{Kind: Cleared, Tier: indexer.AllTiers, Group: ev.Group}
		return 0, true
	case tagTierCleared:
		if !f.mediumSaid {
			return SkipMedium, false // which tier is not for us to guess
		}
		*ev = Event{Kind: Cleared, Tier: ev.Tier, Group: ev.Group}
		return 0, true
	}
	// Mooncake sends empty lists when the object key is not a number.
	if len(ev.Hashes) == 0 && !d.pooledHashes(ev, f) && !f.hasHashes {
		return SkipMalformed, false
	}
	if f.tag == tagRemoved {
		ev.Kind = Removed
		if ev.HasParent || ev.Tokens != nil || ev.Recurrent || ev.SlidingWindow != 0 || ev.LoraID|int64(len(ev.LoraName)+len(ev.Salt)+len(ev.Session)) != 0 {
			// What only stores have; no engine sends it.
			*ev = Event{Kind: Removed, Tier: ev.Tier, Hashes: ev.Hashes, Group: ev.Group, SpecKind: ev.SpecKind, Owned: ev.Owned, Backend: ev.Backend}
		}
		return 0, true
	}
	return d.finishStore(b, ev, f)
}

// pooledHashes takes Mooncake's seq_hashes, or the hash that an object key spells.
func (d *Decoder) pooledHashes(ev *Event, f *fields) bool {
	h, ok := parseObjectKey(f.objectKey)
	if f.hasSeq && (len(f.seqHashes) > 0 || !ok) {
		ev.Hashes = f.seqHashes
		return true
	}
	if !ok {
		return false
	}
	if ev.Hashes, ok = d.hashes.room(1); ok {
		d.hashes.take(1)
		ev.Hashes[0] = h
	}
	return ok
}

func (d *Decoder) finishStore(b []byte, ev *Event, f *fields) (SkipReason, bool) {
	ev.Kind = Stored
	tokens := uint64(len(ev.Tokens))
	if ev.Bigram {
		tokens-- // n pairs have n+1 tokens
	}
	blocks := uint64(len(ev.Hashes))
	fits := tokens == 0 && blocks == 0 ||
		f.blockSize != 0 && f.blockSize <= 1<<31 && tokens%f.blockSize == 0 && tokens/f.blockSize == blocks
	switch {
	case tokens == 0 && f.blockSize == 0:
		ev.Placeholder = true
	case fits:
	case tokens == 0 && ev.Tier != indexer.Device:
		ev.Placeholder = true // vLLM's simple offload names a block size without tokens
	case ev.SpecKind == SpecOther:
		ev.Tokens, ev.Bigram = nil, false
	default:
		return SkipTokenCount, false
	}
	ev.BlockSize = uint32(min(f.blockSize, 1<<31))
	if f.inMiddle && !ev.HasParent {
		// Somewhere below the root, and not said below what.
		ev.Placeholder, ev.Tokens, ev.Bigram, ev.BlockSize = true, nil, false, 0
	}
	if f.extraAt|f.multimodalAt != 0 && !d.extras(b, ev, f) {
		return SkipMalformed, false
	}
	if f.lookaheadAt != 0 && ev.Tokens != nil && !d.lookahead(b, f.lookaheadAt, ev) {
		return SkipMalformed, false
	}
	ev.Keyless = ev.Tier != indexer.Device && ev.Group >= 0 && !ev.Placeholder && !f.hasExtra
	return 0, true
}
