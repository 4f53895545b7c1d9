package ingest

import (
	"slices"

	"github.com/kvcluster/kvcluster/indexer/event"
	"github.com/kvcluster/kvcluster/indexer/event/enginehash"
)

const (
	// maxCandidates limits each of a parentSearch's two lists.
	maxCandidates = 1 << 12
	// trialsPerSearch is the mean number of hashes that a search may compute. Unused trials are saved, up to those
	// of one search through both lists with every algorithm.
	trialsPerSearch = 1 << 10
	maxTrials       = 2 * maxCandidates * len(digestAlgorithms)
)

// digestAlgorithms cannot be inverted, so they need candidates.
var digestAlgorithms = [...]enginehash.ChunkAlgorithm{
	enginehash.ChunkSHA256CBOR, enginehash.ChunkSHA256, enginehash.ChunkXXHashCBOR, enginehash.ChunkXXHash,
}

// parentSearch finds the parent of an LMCache chunk from the chunk's hash. It computes the parent under the default
// algorithm. Under the others, it tries the chunks that the engine has announced.
type parentSearch struct {
	algorithm enginehash.ChunkAlgorithm // the one that has reproduced a hash; 0 = none yet
	trials    int
	listed    bool // the lists have been filled from the translator
	// Hashes of chunks, the latest last. A prompt mostly continues at the end of a call, or where another one has.
	// The lists include chunks that were dropped, so that the search for their children ends early.
	ends, inner []uint64
}

func newParentSearch() *parentSearch { return &parentSearch{trials: maxTrials} }

// add lists a chunk that was announced. continued is false for the last chunk of a call.
func (s *parentSearch) add(hash uint64, continued bool) {
	if !s.listed {
		return
	}
	list := &s.ends
	if continued {
		list = &s.inner
	}
	if len(*list) >= maxCandidates {
		*list = slices.Delete(*list, 0, maxCandidates/8)
	}
	*list = append(*list, hash)
}

// learn takes the algorithm from a chunk that names its parent. Searches reveal it only if they succeed, and until
// then each one spends all its trials.
func (s *parentSearch) learn(ev *event.Event, chunk *enginehash.Chunk) {
	if s.algorithm != 0 || !ev.HasParent {
		return
	}
	reproduces := func(algorithm enginehash.ChunkAlgorithm) bool {
		chunk.Reset(algorithm, ev.Tokens)
		return chunk.Below(ev.Parent) == ev.Hashes[0]
	}
	if reproduces(enginehash.ChunkBuiltin) {
		*s = parentSearch{algorithm: enginehash.ChunkBuiltin}
	} else if i := slices.IndexFunc(digestAlgorithms[:], reproduces); i >= 0 {
		s.algorithm = digestAlgorithms[i]
	}
}

// find returns the parent of a chunk, if known accepts it. held lists the slot's chunks, and is called once.
func (s *parentSearch) find(ev *event.Event, chunk *enginehash.Chunk, known func(uint64) bool, held func(limit int) []uint64) (uint64, bool) {
	if s.algorithm == 0 || s.algorithm == enginehash.ChunkBuiltin {
		for parent := range enginehash.BuiltinParents(ev.Hashes[0], ev.Tokens) {
			if known(parent) {
				*s = parentSearch{algorithm: enginehash.ChunkBuiltin}
				return parent, true
			}
		}
	}
	if s.algorithm == enginehash.ChunkBuiltin {
		return 0, false
	}
	if !s.listed {
		hashes := held(2 * maxCandidates)
		older := max(0, len(hashes)-maxCandidates)
		s.inner = hashes[:older:older]
		s.ends = hashes[older:]
		s.listed = true
	}
	s.trials = min(s.trials+trialsPerSearch, maxTrials)
	for _, list := range [...]*[]uint64{&s.ends, &s.inner} {
		if i := s.try(*list, ev, chunk); i >= 0 {
			parent := (*list)[i]
			*list = slices.Delete(*list, i, i+1)
			s.add(parent, false)
			return parent, known(parent)
		}
	}
	return 0, false
}

// try returns the index of the candidate that reproduces the chunk's hash, or -1. Until the algorithm is known,
// they all share the trials.
func (s *parentSearch) try(candidates []uint64, ev *event.Event, chunk *enginehash.Chunk) int {
	algorithms := digestAlgorithms[:]
	if s.algorithm != 0 {
		algorithms = []enginehash.ChunkAlgorithm{s.algorithm}
	}
	oldest := max(0, len(candidates)-s.trials/len(algorithms))
	for _, algorithm := range algorithms {
		chunk.Reset(algorithm, ev.Tokens)
		for i := len(candidates) - 1; i >= oldest; i-- {
			s.trials--
			if chunk.Below(candidates[i]) == ev.Hashes[0] {
				s.algorithm = algorithm
				return i
			}
		}
	}
	return -1
}
