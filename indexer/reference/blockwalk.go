package reference

import "github.com/kvcluster/kvcluster/indexer"

// AddSlot adds what indexer.Reader.MatchSets must report for a slot, given the state of each block of the query.
// r.Details selects the tables. It shares no code with the walks of package tree, so it is their oracle.
func (r *Result) AddSlot(anchor uint64, slot indexer.Slot, states []indexer.BlockState) {
	if len(states) == 0 {
		return
	}
	if anchor == indexer.HybridAnchor {
		r.addHybrid(slot, states)
	} else {
		r.addPlain(slot, states)
	}
}

func (r *Result) addPlain(slot indexer.Slot, states []indexer.BlockState) {
	var score, own [indexer.NumTiers]uint32
	end := uint32(0)
	for tier := range indexer.Tier(indexer.NumTiers) {
		end = heldUntil(states, end, tier)
		score[tier] = end
		own[tier] = heldUntil(states, 0, tier)
	}
	r.addScore(slot, score, own)

	device := score[indexer.Device]
	mixed := mixedPrefix(states)
	if r.Details&indexer.MixedPrefixes != 0 && mixed != (indexer.Prefix{Length: device, Device: device}) {
		r.Mixed = append(r.Mixed, PrefixRow{slot, mixed})
	}
}

func (r *Result) addHybrid(slot indexer.Slot, states []indexer.BlockState) {
	p := indexer.Resumable(states)
	own := [indexer.NumTiers]uint32{indexer.Device: heldUntil(states, 0, indexer.Device)}
	for i, b := range states[:heldUntil(states, 0, indexer.Host)] {
		if b.Tiers.Has(indexer.HostCheckpoint) {
			own[indexer.Host] = uint32(i + 1)
		}
	}
	r.addScore(slot, indexer.Traits{}.Resumed(p), own)

	end := max(own[indexer.Device], heldUntil(states, p.Device, indexer.Host))
	if r.Details&indexer.OwnPrefixes != 0 {
		end = max(end, heldUntil(states, 0, indexer.Host))
	}
	if int(end) == len(states) {
		r.Open = append(r.Open, slot)
	}
}

// addScore adds a slot's tier walk, and its own prefixes unless the device score implies them.
func (r *Result) addScore(slot indexer.Slot, score, own [indexer.NumTiers]uint32) {
	device := score[indexer.Device]
	if device > 0 {
		r.Rows = append(r.Rows, Row{slot, device})
	}
	if score[indexer.NumTiers-1] > device {
		r.Tiers = append(r.Tiers, TierRow{slot, score})
	}
	if r.Details&indexer.OwnPrefixes != 0 && own != [indexer.NumTiers]uint32{indexer.Device: device} {
		r.Own = append(r.Own, TierRow{slot, own})
	}
}

// heldUntil returns the end of the consecutive blocks from a position on that are in a tier.
func heldUntil(states []indexer.BlockState, from uint32, tier indexer.Tier) uint32 {
	for int(from) < len(states) && states[from].Tiers.Has(tier) {
		from++
	}
	return from
}

// mixedPrefix returns the Prefix of a path's block states.
func mixedPrefix(states []indexer.BlockState) (p indexer.Prefix) {
	for _, b := range states {
		if b.Tiers == 0 {
			break
		}
		p.Length++
		if b.Tiers.Has(indexer.Device) {
			p.Device++
		}
		if b.Tiers.Has(indexer.Host) {
			p.Host++
		}
		if b.Tiers.Has(indexer.Disk) || b.Tiers.Has(indexer.External) {
			p.Lower++
		}
	}
	return p
}
