package state

import (
	"cmp"
	"fmt"
)

// RankLimit is the most ranks for which a member has memory. Every member holds the whole catalog, so the lowest
// limit applies to the cluster. A limit refuses further ranks, and never removes one.
type RankLimit struct {
	Member string `msgpack:"Member"`
	Ranks  int    `msgpack:"Ranks"` // 0 = no limit
}

// Admit returns an error that wraps catalog.ErrExhausted if a catalog with that many ranks may get no further one.
func (l RankLimit) Admit(ranks int) error {
	if l.Ranks == 0 || ranks < l.Ranks {
		return nil
	}
	text := fmt.Sprintf("node %s has no memory for another rank: %d are registered, and its memory budget holds %d beside its blocks; "+
		"unregister workers that are gone, or give that node more memory (--memory-budget, or its container's limit)", l.Member, ranks, l.Ranks)
	return Result{Code: Exhausted, Text: text}.Err()
}

// lower returns the stricter limit. The name breaks a tie, so that every node gives the same result.
func (l RankLimit) lower(m *Member) RankLimit {
	if m.MaxRanks == 0 {
		return l
	}
	if l.Ranks == 0 || cmp.Or(cmp.Compare(m.MaxRanks, l.Ranks), cmp.Compare(m.Name, l.Member)) < 0 {
		return RankLimit{Member: m.Name, Ranks: m.MaxRanks}
	}
	return l
}

// LowestRankLimit returns the cluster's limit, with own in place of what its member has committed.
func (v *View) LowestRankLimit(own RankLimit) RankLimit {
	lowest := own
	for _, m := range v.Members {
		if m.Name != own.Member {
			lowest = lowest.lower(&m)
		}
	}
	return lowest
}

func (s *State) setRankLimit(l RankLimit) error {
	m, err := s.targetMember(l.Member, nil)
	if err != nil {
		return err
	}
	m.MaxRanks = max(0, l.Ranks)
	return nil
}

// admitRank refuses a new rank for which some member has no memory.
func (s *State) admitRank(worker string, rank uint32) error {
	if s.catalog.SourceOf(worker, rank) != 0 {
		return nil
	}
	var lowest RankLimit
	for _, m := range s.members {
		lowest = lowest.lower(m)
	}
	return lowest.Admit(s.catalog.NumRanks())
}
