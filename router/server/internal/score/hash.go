package score

import (
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/blockhash"
	"github.com/kvcluster/kvcluster/router/server/internal/request"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// maxPaths is the number of ways in which a prompt may be hashed.
const maxPaths = 2

// Paths returns the hashes to search for a prompt. A prompt of hashes is its own path. Tokens have a second path if
// the group's engines send EAGLE pages, because a slot's chains may be of either kind. An unused path is empty. The
// paths are valid until the next call.
func (s *Scorer) Paths(g *catalog.Group, p *request.Prompt) (paths [maxPaths][]uint64) {
	if p.Kind != request.Tokens {
		paths[0] = p.Hashes
		return paths
	}
	size := int(g.BlockSize)
	seed := p.Seed()
	content := blockhash.Content{Tokens: p.Tokens, BlockSize: size, Window: size}
	s.locals = content.WithSpans(p.Spans).AppendLocals(s.locals[:0], seed)
	n := len(s.locals)
	if s.node.Bigram(g.ID) {
		content.Window += max(1, int(g.Traits.Lookahead))
		s.locals = content.WithSpans(p.Spans).AppendLocals(s.locals, seed)
		paths[1] = s.locals[n:]
	}
	paths[0] = s.locals[:n:n]
	return paths
}

// Query returns the index query for a path that is not empty. The first sequence hash is the first local hash, so both
// kinds lead to the same partition.
func (s *Scorer) Query(g *catalog.Group, path []uint64) indexer.Query {
	return indexer.Query{
		Group:     indexer.GroupID(g.ID),
		Partition: indexer.PartitionID(s.node.Layout().Partition(g.ID, path[0], 0)),
		Locals:    path,
	}
}

// GroupTraits returns the traits of a group that change a score.
func GroupTraits(g *catalog.Group) indexer.Traits {
	return indexer.Traits{Hybrid: g.Traits.Hybrid, Chunk: g.Traits.Chunk, MinLoad: g.Traits.MinLoad}
}
