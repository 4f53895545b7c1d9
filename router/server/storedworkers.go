package server

import (
	"encoding/json"
	"net/http"

	"github.com/kvcluster/kvcluster/shard/catalog"
)

// unconfirmedHeader marks a worker list that comes from a Raft log which no quorum has confirmed.
const unconfirmedHeader = "X-Kvcluster-Unconfirmed"

// serveStoredWorkers serves GET /workers before the node has a Router, and reports whether it did.
func serveStoredWorkers(w http.ResponseWriter, r *http.Request, stored func() *catalog.View) bool {
	if stored == nil || r.Method != http.MethodGet || r.URL.Path != "/workers" {
		return false
	}
	view := stored()
	if view == nil {
		return false
	}
	var noStreams Router // only a stream's warnings need its configuration
	out := noStreams.describeRegistrations(view, r.URL.Query())
	w.Header().Set(unconfirmedHeader, "true")
	w.Header().Set("Content-Type", "application/json")
	_ = json.NewEncoder(w).Encode(out) // fails only if the client has gone
	return true
}
