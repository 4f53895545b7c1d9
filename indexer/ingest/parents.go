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

// digestAlgorithms are LMCache's hash functions that cannot be inverted. Under them, a parent is found only by trying
// candidates.
var digestAlgorithms = [...]enginehash.ChunkAlgorithm{
	enginehash.ChunkSHA256CBOR, enginehash.ChunkSHA256, enginehash.ChunkXXHashCBOR, enginehash.ChunkXXHash,
}

// parentSearch finds the unnamed parent of an LMCache chunk from the chunk's hash and tokens. LMCache's default
// algorithm can be inverted, which gives the parent directly. Under the other algorithms, the search hashes the chunk
// below each chunk that the engine has announced, until the hash matches.
type parentSearch struct {
	algorithm enginehash.ChunkAlgorithm // the one that has reproduced a hash; 0 = none yet
	// trials is the number of hashes that the next search may compute; see trialsPerSearch.
	trials int
	listed bool // the lists have been filled from the translator
	// ends and inner are the candidates, the latest last. ends has the chunks that ended a call of LMCache or have been
	// a parent before, where a prompt most likely continues, and inner has the others. Both include chunks that were
	// dropped, so that the search for their children ends early.
	ends, inner []uint64
}

func newParentSearch() *parentSearch { return &parentSearch{trials: maxTrials} }

// add makes an announced chunk a candidate. continued is false for the last chunk of a call.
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

// learn determines the engine's algorithm from a chunk that names its parent. A search reveals the algorithm only if it
// succeeds, and until then each search spends all its trials.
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

// find returns the parent of a chunk. The result is valid only if known reports that the slot holds that parent. held
// lists the slot's chunks, and is called once, for the first search that needs candidates.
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

// try returns the index of the candidate that reproduces the chunk's hash, or -1. It tries the latest candidates first.
// Until the algorithm is known, all algorithms share the trials.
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
