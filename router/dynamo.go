package router

// noWorker differs from every rankName.worker.
const noWorker = -1

// appendDynamoScores appends the score response of Dynamo's indexer. All numbers are tokens. "scores" and "dp"
// count only the device tier. "cpu" and "disk" are cumulative along the tier walk. An instance's numbers are
// the maximum over its ranks.
func appendDynamoScores(b []byte, s *scores) []byte {
	b = append(b, `{"scores":{`...)
	open := noWorker
	for p, d := range s.board.all {
		name := &s.names.ranks[p]
		if d[0] == 0 {
			continue
		}
		if open != name.worker {
			if open != noWorker {
				b = append(b, '}')
			}
			open = name.worker
			b = append(append(comma(b), name.key...), '{')
		}
		b = appendRank(b, name.rank, s.tokens(d[0]))
	}
	if open != noWorker {
		b = append(b, '}')
	}
	b = append(b, `},"frequencies":[],"instances":{`...)
	b = appendDynamoInstances(b, s)
	b = append(b, '}')
	if lost := s.EventsLost; lost.Ranks > 0 {
		b = appendUintField(append(b, `,"events_lost":{`...), "ranks", uint64(lost.Ranks))
		b = append(b, `,"instances":[`...)
		for _, instance := range lost.Instances {
			b = appendString(comma(b), instance)
		}
		b = append(b, "]}"...)
	}
	return append(appendCompleteness(b, s.Completeness), '}')
}

func appendDynamoInstances(b []byte, s *scores) []byte {
	var best depths // of the instance being written
	open := noWorker
	dp := make([]byte, 0, 64)
	flush := func() {
		if open == noWorker {
			return
		}
		gpu, cpu, disk := s.tokens(best[0]), s.tokens(best[1]), s.tokens(best[len(best)-1])
		b = appendUint(append(b, `{"longest_matched":`...), max(gpu, cpu, disk))
		b = appendUint(append(b, `,"gpu":`...), gpu)
		b = append(append(append(b, `,"dp":{`...), dp...), '}')
		b = appendUint(append(b, `,"cpu":`...), cpu)
		b = appendUint(append(b, `,"disk":`...), disk)
		b = append(b, '}')
	}
	for p, d := range s.board.all {
		name := &s.names.ranks[p]
		if name.worker != open {
			flush()
			open, best, dp = name.worker, depths{}, dp[:0]
			b = append(comma(b), name.key...)
		}
		for t := range best {
			best[t] = max(best[t], d[t])
		}
		if len(dp) > 0 {
			dp = append(dp, ',')
		}
		dp = append(dp, '"')
		dp = appendUint(dp, uint64(name.rank))
		dp = append(dp, '"', ':')
		dp = appendUint(dp, s.tokens(d[0]))
	}
	flush()
	return b
}

// appendRank appends one entry of a JSON object that is keyed by rank.
func appendRank(b []byte, rank uint32, tokens uint64) []byte {
	b = append(comma(b), '"')
	b = appendUint(b, uint64(rank))
	b = append(b, '"', ':')
	return appendUint(b, tokens)
}

// appendCompleteness appends the fields that mark a partial or stale response.
func appendCompleteness(b []byte, m Completeness) []byte {
	if m.Partial {
		b = append(appendKey(b, "partial"), "true"...)
		b = append(appendKey(b, "missing"), '[')
		for _, part := range m.Missing {
			b = appendString(comma(b), part)
		}
		b = append(b, ']')
	}
	if m.Stale {
		b = append(appendKey(b, "stale"), "true"...)
		if m.MapAge > 0 {
			b = appendUintField(b, "map_age_ms", uint64(m.MapAge.Milliseconds()))
		}
	}
	return b
}
