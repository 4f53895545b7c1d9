package router

import (
	"bytes"
	"encoding/json"

	"github.com/kvcluster/kvcluster/router/api"
)

// relayedMatches travels between nodes like a router's report. No valid report begins with matchesPrefix, so
// clients cannot send one, and older nodes drop it.
type relayedMatches struct {
	Process uint64      `json:"process"`
	Window  api.Matches `json:"window"`
}

const matchesPrefix = "matches "

// stepMatches tells the other nodes about this node's recent queries.
func (r *Router) stepMatches() {
	m := relayedMatches{r.process, r.matches.Step()}
	if relay, ok := r.cluster.(ReportRelay); ok && m.Window.Queries > 0 {
		body, _ := json.Marshal(m) // has only integers
		relay.RelayReport(append([]byte(matchesPrefix), body...), false)
	}
}

// hearMatches reports whether a relayed body came from stepMatches.
func (r *Router) hearMatches(body []byte) bool {
	var m relayedMatches
	body, ok := bytes.CutPrefix(body, []byte(matchesPrefix))
	if !ok || json.Unmarshal(body, &m) != nil {
		return false
	}
	r.matches.Hear(m.Process, m.Window)
	return true
}

var (
	descQueried = desc("kvcluster_queried_blocks_total", "Blocks in the prompts that this node was asked to score.")
	descMatched = desc("kvcluster_matched_blocks_total", "Queried blocks that the best rank held, in any tier.")
)

func (r *Router) collectMatches(e emitter) {
	t := r.matches.Totals()
	e.counter(descQueried, t.QueriedBlocks)
	e.counter(descMatched, t.MatchedBlocks)
}
