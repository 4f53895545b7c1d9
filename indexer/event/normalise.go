package event

import "github.com/kvcluster/kvcluster/indexer"

// finish validates and normalises an event after all its fields are read. It reports whether the event is
// usable and, if not, the reason.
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
		// A clear of all blocks applies even with malformed fields: skipping it would leave scores too high.
		return SkipMalformed, false
	case f.foreign || ev.Owned && (ev.Tier == indexer.Device || f.tag == tagCleared || f.tag == tagTierCleared):
		// A storage backend holds no device blocks and must not clear the engine's own blocks.
		return SkipForeign, false
	case f.locality == localityElsewhere:
		return SkipNotLocal, false
	case f.hasMedium && !f.mediumKnown && f.tag != tagCleared:
		return SkipMedium, false
	}
	switch f.tag {
	case tagCleared:
		*ev = Event{Kind: Cleared, Tier: indexer.AllTiers, Group: ev.Group}
		return 0, true
	case tagTierCleared:
		if !f.hasMedium {
			return SkipMedium, false // do not guess which tier to clear
		}
		*ev = Event{Kind: Cleared, Tier: ev.Tier, Group: ev.Group}
		return 0, true
	}
	// Mooncake sends empty lists when the object key is not a number.
	if len(ev.Hashes) == 0 && !d.pooledHashes(ev, f) && f.hashesAt == 0 {
		return SkipMalformed, false
	}
	if f.tag == tagRemoved {
		ev.Kind = Removed
		if ev.HasParent || ev.Tokens != nil || ev.Recurrent || ev.SlidingWindow != 0 || ev.LoraID|int64(len(ev.LoraName)+len(ev.Salt)+len(ev.Session)) != 0 {
			// Discard fields that belong only to stores. No known engine sends them in a removal.
			*ev = Event{Kind: Removed, Tier: ev.Tier, Hashes: ev.Hashes, Group: ev.Group, SpecKind: ev.SpecKind, Owned: ev.Owned, Backend: ev.Backend}
		}
		return 0, true
	}
	return d.finishStore(b, ev, f)
}

// pooledHashes sets ev.Hashes from Mooncake's seq_hashes, or else from the hash in the object key. It reports
// whether either was available.
func (d *Decoder) pooledHashes(ev *Event, f *fields) bool {
	h, ok := parseObjectKey(f.objectKey)
	if f.hasSeq && (len(f.seqHashes) > 0 || !ok) {
		ev.Hashes = f.seqHashes
		return true
	}
	if !ok {
		return false
	}
	if ev.Hashes, ok = d.hashes.reserve(1); ok {
		d.hashes.commit(1)
		ev.Hashes[0] = h
		f.guessed = true
	}
	return ok
}

// addObject describes the batch's latest event in Batch.Objects.
func (d *Decoder) addObject(b []byte, f *fields, written bool) {
	o := Object{Event: len(d.events) - 1, Hashed: !f.guessed, Written: written}
	if key, ok := d.objectKeys.reserve(len(f.objectKey)); ok { // always, because the keys are part of the payload
		d.objectKeys.commit(copy(key, f.objectKey))
		o.Key = key
	}
	if tenant, _, ok := readStr(b, f.tenantAt); ok && f.tenantAt != 0 {
		o.Tenant = d.names.get(tenant)
	}
	d.objects = append(d.objects, o)
	d.batch.Objects = d.objects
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
	case blocks == 1 && tokens > 1 && tokens-1 == f.blockSize && plainHostStore(ev, f):
		ev.Continued = true
		ev.Tokens = ev.Tokens[:f.blockSize:f.blockSize]
	case tokens == 0 && ev.Tier != indexer.Device:
		ev.Placeholder = true // vLLM's simple offload sends a block size without tokens
	case ev.Recurrent && d.cfg.KeepSparse && ev.Tier == indexer.Device && !ev.Bigram && f.lookaheadAt == 0 && !f.inMiddle:
		ev.Sparse = true
	case ev.SpecKind == SpecOther:
		ev.Tokens, ev.Bigram = nil, false
	default:
		return SkipTokenCount, false
	}
	ev.BlockSize = uint32(min(f.blockSize, 1<<31))
	if f.inMiddle && !ev.HasParent {
		// The blocks are not at the root, but their parent is unknown, so they cannot be placed.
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

// plainHostStore reports whether a store has the form that LMCache gives it. In an engine's process, LMCache lists
// one token too many for each chunk but the last of a call.
func plainHostStore(ev *Event, f *fields) bool {
	lookahead := ev.Bigram || f.lookaheadAt != 0
	return ev.Tier == indexer.Host && ev.Group < 0 && ev.SpecKind == SpecUnknown && !lookahead
}

// lostTier returns the index of a skipped store in Batch.LostStores.
func lostTier(ev *Event, f *fields) indexer.Tier {
	if f.hasMedium && !f.mediumKnown {
		return indexer.External
	}
	return ev.Tier
}
