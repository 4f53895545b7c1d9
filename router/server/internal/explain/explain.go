// Package explain describes which blocks of a prompt one rank holds, and why its score ends where it does. Unlike a
// query, it reads the index block by block.
package explain

import (
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/server/internal/request"
	"github.com/kvcluster/kvcluster/router/server/internal/score"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// NodeState gives the state that an explanation reads beside the index.
type NodeState struct {
	View   func() *catalog.View
	Stream func() StreamFacts // of the explained rank
}

// StreamFacts is what a rank's stream may have missed. See server.StreamStatus.
type StreamFacts struct {
	State     string
	Stopped   bool // paused or failed
	Fetching  bool // older events
	Silent    bool // no event has arrived
	LastError string
	Degraded  string
	Refused   bool

	Dropped              uint64 // blocks, for lack of memory
	Orphans, OrphansLost uint64
	BlockSizeMismatches  uint64
	SeenBlockSize        uint32
}

// Subject is what a client wants explained.
type Subject struct {
	Group    *catalog.Group
	Instance string
	Rank     catalog.Rank
	Prompt   request.Prompt
}

// Explanation is the result of Explain. It is valid until the scorer's next request.
type Explanation struct {
	Subject
	// Completeness is left to the caller, who gets it from Scorer.End.
	Completeness score.Completeness
	// Doubts is left to the caller too.
	Doubts []api.Doubt

	explainedPath
	stops []stop
}

// stop is a block at which a score ends before the end of the prompt.
type stop struct {
	count  string // "device" or "all tiers"
	block  int
	causes []cause // most certain first
}

// cause is one reason, possible or certain.
type cause struct{ reason, text string }

// explainer performs the reads of one explanation.
type explainer struct {
	*Explanation
	scorer *score.Scorer
	node     NodeState
}

// Explain reads the rank's blocks with a scorer whose request has begun.
func Explain(s *score.Scorer, node NodeState, subject Subject) *Explanation {
	e := explainer{&Explanation{Subject: subject}, s, node}
	if e.Prompt.Kind == request.SequenceHashes {
		e.explainedPath = e.readSequence(e.Prompt.Hashes)
	} else {
		e.explainedPath = e.readBestPath()
	}
	e.findStops()
	if e.Rank.Condition != catalog.Current && e.walk.Longest() > 0 {
		s.NoteBehind(e.Instance, e.Rank.Rank, e.Rank.Condition)
	}
	return e.Explanation
}
