package translate

import (
	"cmp"
	"maps"
	"slices"
)

// A prefix that many conversations share, such as a system prompt, is shed last. The engine keeps that prefix cached
// and never announces it again, and healing cannot always restore it. A shared prefix is recognized by the number of
// runs that fork from its last block. Each round of shedding counts those forks, so stores pay nothing for them.

const (
	// minForks is the number of runs that make their parent the end of a shared prefix.
	minForks = 3
	// maxSharedPrefixes limits Translator.shared.
	maxSharedPrefixes = 256
	// Shared prefixes go last only while they are at most 1/sharedDivisor of the blocks.
	sharedDivisor = 4
)

// sharedPrefixes counts the forks among the given runs, merges the counts into t.shared, and returns the last hash of
// each shared prefix, the most shared first.
func (t *Translator) sharedPrefixes(runs []uint32) []uint64 {
	parents := make([]uint64, 0, len(runs))
	for _, run := range runs {
		if rec := t.runs.at(run); rec.hasParent {
			parents = append(parents, rec.parent)
		}
	}
	slices.Sort(parents)
	forksOf := map[uint64]int{}
	maps.Copy(forksOf, t.shared)
	first := 0
	for i, h := range parents {
		if h != parents[first] {
			first = i
		}
		if forks := i - first + 1; forks >= minForks {
			forksOf[h] = max(forksOf[h], forks)
		}
	}
	maps.DeleteFunc(forksOf, func(h uint64, _ int) bool { return t.blocks.find(h) == 0 })
	ends := slices.SortedFunc(maps.Keys(forksOf), func(a, b uint64) int { return cmp.Or(forksOf[b]-forksOf[a], cmp.Compare(a, b)) })
	ends = ends[:min(len(ends), maxSharedPrefixes)]
	t.shared = make(map[uint64]int, len(ends))
	for _, h := range ends {
		t.shared[h] = forksOf[h]
	}
	return ends
}
