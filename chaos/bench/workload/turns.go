package workload

import "github.com/kvcluster/kvcluster/chaos/mock/trace"

// PreviousTurns returns for each request the earlier one that it continues, or -1. That is the
// longest whose whole blocks begin the request's. One block is too few, because unrelated prompts share it.
func PreviousTurns(tr *trace.Trace) []int {
	previous, ends := make([]int, len(tr.Requests)), map[uint32]int{} // the last request that ended after an ID
	for i, r := range tr.Requests {
		previous[i] = -1
		for depth := len(r.IDs) - 1; depth >= 1 && previous[i] < 0; depth-- {
			if earlier, ok := ends[r.IDs[depth]]; ok && tr.PromptTokens(earlier) < tr.PromptTokens(i) {
				previous[i] = earlier
			}
		}
		if whole := tr.PromptTokens(i) / tr.TokensPerID; whole > 0 {
			ends[r.IDs[whole-1]] = i
		}
	}
	return previous
}
