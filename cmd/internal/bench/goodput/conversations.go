package goodput

import (
	"sort"

	"github.com/kvcluster/kvcluster/cmd/internal/routing/scoring"
)

const bytesPerToken = 4

// conversations models one replica's memory in package scoring, with requests in place of digests.
type conversations struct {
	requests []request
	served   map[int]int  // the engine of each request that has had output
	prefixes map[int]bool // the requests whose block hashes it holds
	awaited  map[int]int  // the prefix that a request replaces at its first output
}

func newConversations(requests []request) *conversations {
	return &conversations{requests, map[int]int{}, map[int]bool{}, map[int]int{}}
}

// score reports whether a request is scored by a remembered prefix. It then replaces the exact
// scores by what the router assumes.
func (c *conversations) score(id int, scores []int32) bool {
	r, home, unseen, known := &c.requests[id], -1, false, -1
	for turn := id; c.requests[turn].back > 0 && (home < 0 || known < 0); {
		turn -= c.requests[turn].back
		if engine, ok := c.served[turn]; ok && home < 0 {
			home, unseen = engine, turn != id-r.back
		}
		if c.prefixes[turn] && known < 0 {
			known = turn
		}
	}
	if home < 0 || known < 0 {
		c.replace(known, id)
		return false
	}
	whole, holders := c.shared(known, id), 0
	for _, score := range scores {
		if score >= whole {
			holders++
		}
	}
	if scores[home] < whole || unseen && holders > 1 {
		c.replace(known, id)
		return false
	}
	for i := range scores {
		scores[i] = min(scores[i], whole)
	}
	scores[home] = max(whole, int32(c.requests[id-r.back].input))
	if float64(c.requests[known].input) < scoring.RefreshBelow*float64(r.input) {
		c.awaited[id] = known
	}
	return true
}

// shared returns the tokens of the blocks with which both requests begin.
func (c *conversations) shared(a, b int) int32 {
	x, y := c.requests[a].blocks, c.requests[b].blocks
	return blockTokens * int32(sort.Search(min(len(x), len(y)), func(i int) bool { return x[i] != y[i] }))
}

func (c *conversations) replace(old, id int) {
	delete(c.prefixes, old)
	if c.requests[id].input*bytesPerToken >= scoring.MinBytes {
		c.prefixes[id] = true
	}
}

// output records that an engine has begun to respond.
func (c *conversations) output(id, engine int) {
	c.served[id] = engine
	if old, ok := c.awaited[id]; ok {
		delete(c.awaited, id)
		c.replace(old, id)
	}
}
