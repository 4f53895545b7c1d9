package indexer

// ExplainDetails computes Reader.MatchDetails from each holder's block states. It costs the path for every
// holder, so it serves only as a test oracle and for the readers of older programs.
func ExplainDetails(r Reader, q Query, want Details, out *Result) {
	out.Reset()
	out.Details = want
	r.Match(q, &out.Scores)
	if q.Anchor != HybridAnchor && want == 0 {
		return
	}
	holders := holdersOf(&out.Scores)
	out.Rows = out.Rows[:0]
	out.Tiers = out.Tiers[:0]
	var states []BlockState
	for _, holder := range holders {
		states = r.Explain(q, holder.Slot, states[:0])
		if q.Anchor == HybridAnchor {
			explainHybrid(holder.Slot, states, out)
		} else {
			explainPlain(holder.Slot, states, out)
		}
	}
}

// holdersOf returns one row for each slot in s.
func holdersOf(s *Scores) []Row {
	holders := append([]Row(nil), s.Rows...)
	for _, row := range s.Tiers {
		if row.Depth[Device] == 0 {
			holders = append(holders, Row{row.Slot, row.Depth[NumTiers-1]})
		}
	}
	return holders
}

// heldUntil returns the end of the consecutive blocks from a position on that are in a tier.
func heldUntil(states []BlockState, from uint32, tier Tier) uint32 {
	for int(from) < len(states) && states[from].Tiers.Has(tier) {
		from++
	}
	return from
}

func explainPlain(slot Slot, states []BlockState, out *Result) {
	s := slotResult{mixed: mixedPrefix(states)}
	end := uint32(0)
	for tier := range Tier(NumTiers) {
		end = heldUntil(states, end, tier)
		s.score[tier] = end
		s.own[tier] = heldUntil(states, 0, tier)
	}
	out.put(slot, &s)
}

func explainHybrid(slot Slot, states []BlockState, out *Result) {
	p := Resumable(states)
	s := slotResult{score: Traits{}.Resumed(p), mixed: Prefix{Length: p.Device, Device: p.Device}}
	s.own[Device] = heldUntil(states, 0, Device)
	s.own[Host] = lastCheckpoint(states, 0, Host, HostCheckpoint)
	out.put(slot, &s)

	end := max(s.own[Device], heldUntil(states, p.Device, Host))
	if out.Details&OwnPrefixes != 0 {
		end = max(end, heldUntil(states, 0, Host))
	}
	if int(end) == len(states) {
		out.Open = append(out.Open, slot)
	}
}
