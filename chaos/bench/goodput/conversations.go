package goodput

import (
	"sort"

	"github.com/kvcluster/kvcluster/router/routing/policy"
	"github.com/kvcluster/kvcluster/router/routing/scoring"
)

const bytesPerToken = 4

// conversations models one replica's memory in package scoring, with requests in place of digests.
type conversations struct {
	requests []request
	served   served
	prefixes map[int]bool // the requests whose block hashes it holds
	awaited  map[int]int  // the prefix that a request replaces at its first output
}

// served holds the engines of the requests that have had output. Peers share it.
type served struct {
	turns    map[int]int
	sessions map[uint64]int // the last request with each ID that extends no earlier one
}

func newServed() served { return served{map[int]int{}, map[uint64]int{}} }

func newConversations(requests []request, served served) *conversations {
	return &conversations{requests, served, map[int]bool{}, map[int]int{}}
}

// recall returns the engine of the latest earlier turn that it has seen, whether it missed later turns,
// and the latest turn whose hashes it holds. An unknown engine or turn is -1.
func (c *conversations) recall(id int) (home int, unseen bool, known int) {
	home = -1
	known = -1
	for turn := id; c.requests[turn].back > 0 && (home < 0 || known < 0); {
		turn -= c.requests[turn].back
		if engine, ok := c.served.turns[turn]; ok && home < 0 {
			home = engine
			unseen = turn != id-c.requests[id].back
		}
		if c.prefixes[turn] && known < 0 {
			known = turn
		}
	}
	return home, unseen, known
}

// previous returns the turn before a request, if its engine is remembered.
func (c *conversations) previous(id int) policy.Turn {
	home, _, _ := c.recall(id)
	if last, ok := c.served.sessions[c.requests[id].sessionID]; ok && home < 0 {
		for _, tokens := range scoring.SessionPrefixes(c.requests[last].input) {
			if tokens <= int(c.shared(last, id)) {
				return policy.Turn{Rank: rankID(c.served.turns[last]), Tokens: tokens}
			}
		}
	}
	if home < 0 {
		return policy.Turn{}
	}
	return policy.Turn{Rank: rankID(home), Tokens: c.requests[id-c.requests[id].back].input}
}

// score reports whether a request is scored by a remembered prefix. It then replaces the exact
// scores by what the router assumes.
func (c *conversations) score(id int, scores []score) bool {
	r := &c.requests[id]
	home, unseen, known := c.recall(id)
	if home < 0 || known < 0 || home >= len(scores) || scores[home].unlisted { // dead engines have no score
		c.replace(known, id)
		return false
	}
	whole, holders := c.shared(known, id), 0
	for _, s := range scores {
		if max(s.reusable, s.host) >= whole {
			holders++
		}
	}
	if scores[home].reusable < whole || unseen && holders > 1 {
		c.replace(known, id)
		return false
	}
	for i, s := range scores {
		scores[i] = score{reusable: min(s.reusable, whole), pooled: min(s.pooled, whole), host: min(s.host, whole), partial: s.partial}
		if s.pooled >= whole {
			scores[i].pooled = max(whole, int32(c.requests[id-r.back].input))
		}
	}
	scores[home].reusable = max(whole, int32(c.requests[id-r.back].input))
	if scores[home].host == whole {
		scores[home].host = scores[home].reusable
	}
	if float64(c.requests[known].input) < scoring.RefreshBelow*float64(r.input) {
		c.awaited[id] = known
	}
	return true
}

func (c *conversations) shared(a, b int) int32 { return sharedTokens(&c.requests[a], &c.requests[b]) }

// sharedTokens returns the tokens of the blocks with which both requests begin.
func sharedTokens(a, b *request) int32 {
	return blockTokens * int32(sort.Search(min(len(a.blocks), len(b.blocks)), func(i int) bool { return a.blocks[i] != b.blocks[i] }))
}

func (c *conversations) replace(old, id int) {
	delete(c.prefixes, old)
	if c.requests[id].input*bytesPerToken >= scoring.MinBytes {
		c.prefixes[id] = true
	}
}

// output records that an engine has begun to respond.
func (c *conversations) output(id, engine int) {
	c.served.turns[id] = engine
	if s := c.requests[id].sessionID; s != 0 && c.requests[id].back == 0 {
		c.served.sessions[s] = id
	}
	if old, ok := c.awaited[id]; ok {
		delete(c.awaited, id)
		c.replace(old, id)
	}
}
