package budget

import "sync"

const (
	// rankBytes is a rank's memory without its blocks, at a node that ingests its stream and owns every partition.
	// Each node plans with all of it, because an engine can connect later, and a failover can bring any stream.
	rankBytes = 1 << 20 / 10
	// processBytes is the memory of a node without ranks.
	processBytes = 100 << 20
	// minRanks is the least result of reservedRanks.
	minRanks = 64
)

// reservedRanks is how many ranks a node admits even if it is full. An engine that cannot register serves nothing, which costs
// more than this share of the blocks.
func (u Usage) reservedRanks() int { return max(minRanks, int(u.Budget/16/rankBytes)) }

// ranksThatFit returns the most ranks with which the node stays below TightUtilization. ranks are those that u includes.
func (u Usage) ranksThatFit(ranks int) int {
	limit := int64(TightUtilization * float64(u.Usable()))
	planned := (limit - processBytes - int64(u.blocks())) / rankBytes
	measured := int64(ranks) + (limit-int64(u.Needed))/rankBytes // if ranks, or anything else, take more than planned
	return int(min(planned, measured))
}

// RankHeadroom decides how many ranks a node admits. The zero value is ready for concurrent use.
type RankHeadroom struct {
	mu sync.Mutex
	// places counts the ranks, and some that were removed. Those can be replaced however full the node is, because a
	// change of a registration is a removal and an addition.
	places int
}

// Note records the number of ranks after each change.
func (r *RankHeadroom) Note(ranks int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.places = max(r.places, ranks)
}

// Limit returns the most ranks for a node that has some already. u must have a budget. earlier is the result that is
// in force, or 0.
func (r *RankHeadroom) Limit(earlier int, u Usage, ranks int) int {
	return max(u.ranksThatFit(ranks), u.keptFromBlocks(earlier, ranks), r.guaranteed(u, ranks))
}

// keptFromBlocks is the part of an earlier limit that growing blocks do not take, so that a fleet of any size can
// add engines to a full node. It never exceeds that limit, so the new ranks use it up.
func (u Usage) keptFromBlocks(earlier, ranks int) int {
	withoutBlocks := u.With(-int64(u.Index), -int64(u.Ingest))
	kept := min(ranks+u.reservedRanks(), withoutBlocks.ranksThatFit(ranks))
	if earlier == 0 {
		return kept
	}
	return min(kept, earlier)
}

func (r *RankHeadroom) guaranteed(u Usage, ranks int) int {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.places = min(max(r.places, ranks), ranks+u.reservedRanks())
	return max(r.places, u.reservedRanks())
}

// Outdated reports whether an earlier result of Limit must be replaced. The limit moves with every measurement, so a
// change counts only if it is a considerable part of the headroom that is left.
func (r *RankHeadroom) Outdated(earlier int, u Usage, ranks int) bool {
	if earlier < r.guaranteed(u, ranks) {
		return true
	}
	limit := r.Limit(earlier, u, ranks)
	if limit <= ranks && ranks < earlier { // status must show that the node refuses ranks
		return true
	}
	headroom := min(limit, earlier) - ranks
	return max(limit-earlier, earlier-limit) > max(headroom/4, u.reservedRanks()/8)
}
