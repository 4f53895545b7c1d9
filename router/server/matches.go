package server

import (
	"bytes"
	"encoding/json"

	"github.com/kvcluster/kvcluster/router/api"
)

// relayedMatches travels between nodes like a router's report. No valid report begins with matchesPrefix, so
// clients cannot send one.
type relayedMatches struct {
	Process uint64      `json:"process"`
	Window  api.Matches `json:"window"`
}

const matchesPrefix = "matches "

// stepMatches tells the other nodes about this node's recent queries.
func (r *Router) stepMatches() {
	m := relayedMatches{r.process, r.matches.Step()}
	if m.Window.Queries > 0 {
		body, _ := json.Marshal(m) // has only integers
		r.cluster.RelayReport(append([]byte(matchesPrefix), body...), false)
	}
}

// receiveMatches reports whether a relayed body came from stepMatches.
func (r *Router) receiveMatches(body []byte) bool {
	var m relayedMatches
	body, ok := bytes.CutPrefix(body, []byte(matchesPrefix))
	if !ok || json.Unmarshal(body, &m) != nil {
		return false
	}
	r.matches.Receive(m.Process, m.Window)
	return true
}

// countMatch counts a query as its whole prompt. A beginning that no rank holds in full does not count, because its
// client then asks about the whole prompt.
func (c *call) countMatch(blocks, matched uint64) {
	var whole api.WholePrompt
	if header := c.r.Header[api.WholePromptHeader]; len(header) > 0 {
		whole = api.ParseWholePrompt(header[0])
	}
	switch {
	case whole.Blocks == 0:
		c.router.matches.Count(blocks, matched)
	case matched == blocks:
		c.router.matches.Count(max(uint64(whole.Blocks), blocks), max(uint64(whole.Matched), matched))
	}
}
