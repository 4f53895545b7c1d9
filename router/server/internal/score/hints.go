package score

import (
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/blockhash"
	"github.com/kvcluster/kvcluster/router/server/internal/peerdump"
	"github.com/kvcluster/kvcluster/router/server/internal/request"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// Hints are the blocks of a peer's dump, which no stream has confirmed. They are immutable.
type Hints map[peerdump.RankID]*peerdump.PeerRank

// applyHints continues each rank's tier walk through its hints, and records the ranks that gained.
func (s *Scorer) applyHints(hints Hints, kind request.PromptKind, path []uint64) {
	if kind != request.SequenceHashes {
		s.keys = blockhash.AppendSequence(s.keys[:0], path)
		path = s.keys
	}
	roster := s.found.Roster
	for p := range Place(len(roster.Ranks)) {
		rank := hints[peerdump.RankID{Instance: roster.workerAt(p).Instance, Rank: roster.Ranks[p].Number}]
		if rank == nil || roster.rankAt(p).Condition == catalog.Dead {
			continue
		}
		if rank.Group != roster.Group.Key || rank.BlockSize != roster.Group.BlockSize {
			continue
		}
		confirmed := *s.found.Score(p)
		if d := continueWalk(confirmed, rank, path); d != confirmed {
			s.found.raise(p, &d)
			s.hinted = append(s.hinted, p)
		}
	}
}

func continueWalk(d Depths, rank *peerdump.PeerRank, sequence []uint64) Depths {
	depth := uint32(0)
	for tier := range indexer.Tier(indexer.NumTiers) {
		depth = max(depth, d[tier])
		for int(depth) < len(sequence) && rank.Held[sequence[depth]].Has(tier) {
			depth++
		}
		d[tier] = depth
	}
	return d
}
