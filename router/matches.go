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
