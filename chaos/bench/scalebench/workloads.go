package scalebench

import (
	"math/rand/v2"
	"slices"

	"github.com/kvcluster/kvcluster/chaos/bench/workload"
)

// prompts returns the next prompt of an endless trace, as IDs of 512 tokens.
type prompts func() []uint32

// traffic is a workload.
type traffic struct {
	name, title    string
	ownFirstBlocks bool // otherwise one system prompt precedes all prompts
	begin          func(c *Config, random *rand.Rand) prompts
}

var workloads = []traffic{
	{name: "conversation", title: "the conversation trace", begin: conversations},
	{name: "coding", title: "coding sessions", begin: sessions{tools: 24}.begin},
	{name: "documents", title: "sessions on documents of unequal popularity", begin: sessions{tools: 24, documents: 2000}.begin},
	{name: "own", title: "sessions with their own first blocks", ownFirstBlocks: true, begin: sessions{opening: 24}.begin},
}

// traceRequests is the length of the public conversation trace, which is more than the fleet's caches hold.
const traceRequests = 12_031

// conversations repeats a trace, from a random request.
func conversations(c *Config, random *rand.Rand) prompts {
	requests := workload.LoadTrace(c.Trace, traceRequests).Requests
	next := random.IntN(len(requests))
	return func() []uint32 {
		next++
		return requests[next%len(requests)].IDs
	}
}

// sessions generates agents' sessions, which grow with every turn. Lengths are in IDs.
type sessions struct {
	tools     int // the length of each of the three tool lists, with which all sessions begin
	documents int // one of which follows, by Zipf's law
	opening   int // the length of a session's own beginning
}

const (
	activeSessions = 300
	meanTurns      = 5
	longestTurn    = 12
	documentLength = 16
)

// toolShares has the number of each tool list as often as its share of the sessions.
var toolShares = []int{0, 0, 0, 0, 0, 0, 1, 1, 1, 1, 1, 2, 2}

func (s sessions) begin(_ *Config, random *rand.Rand) prompts {
	var lastID uint32
	newIDs := func(n int) (ids []uint32) {
		for range n {
			lastID++
			ids = append(ids, lastID)
		}
		return ids
	}
	type opening struct{ tools, document int } // document 0 = none
	known := map[opening][]uint32{}
	shared := func(o opening, length int) []uint32 {
		if known[o] == nil {
			known[o] = newIDs(length)
		}
		return known[o]
	}
	const almostOne = 1.001 // the exponent of rand.Zipf must exceed 1
	popularity := rand.NewZipf(random, almostOne, 1, uint64(max(s.documents, 1)-1))
	open := func() []uint32 {
		tools := toolShares[random.IntN(len(toolShares))]
		ids := shared(opening{tools: tools}, s.tools)
		if s.documents > 0 {
			ids = slices.Concat(ids, shared(opening{tools, 1 + int(popularity.Uint64())}, documentLength))
		}
		return slices.Concat(ids, newIDs(s.opening))
	}

	var active [][]uint32 // oldest first
	return func() []uint32 {
		if len(active) < activeSessions || random.IntN(meanTurns) == 0 {
			active = append(active[max(0, len(active)-activeSessions+1):], open())
		}
		i := random.IntN(len(active))
		active[i] = append(active[i], newIDs(1+random.IntN(longestTurn))...)
		return active[i]
	}
}
