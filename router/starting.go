package router

import (
	"cmp"
	"encoding/json"
	"io"
	"net/http"
	"time"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/internal/ui"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// Wait says what a node waits for before it answers for its part of the index.
type Wait struct {
	Reason string // a word for probes, such as ReasonInitialWorkers
	For    string // the same for people; "" = the word says it all
	// Unreachable are the members that are waited for, each with its address.
	Unreachable []string
}

// Starting is a node that has no Router yet.
type Starting struct {
	Node, Version string
	Since         time.Time
	Wait
	// StoredWorkers, if set, returns the catalog in the node's Raft log, or nil. GET /workers then serves it.
	StoredWorkers func() *catalog.View
}

// startingHeader marks the answers of a node that has no Router yet, whatever their status.
const startingHeader = "X-Kvcluster-Starting"

// startingHandler answers who looks after the node, with what it waits for; everybody else
// is refused with the same. The process is healthy, so that nobody ends it for waiting.
func startingHandler(now func() Starting) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodGet && ui.Owns(r.URL.Path) {
			ui.Serve(w, r)
			return
		}
		s := now()
		if serveStoredWorkers(w, r, s.StoredWorkers) {
			return
		}
		out := api.Starting{Readiness: readiness(false, s.Wait), Node: s.Node, Version: s.Version, WaitingSeconds: uint64(time.Since(s.Since) / time.Second)}
		status := http.StatusOK
		switch r.URL.Path {
		case "/health", "/status":
		case "/metrics": // the alert of a node that is not ready is this one's too
			w.Header().Set("Content-Type", "text/plain; version=0.0.4")
			_, _ = io.WriteString(w, "# TYPE kvcluster_ready gauge\nkvcluster_ready 0\n")
			return
		default:
			status = http.StatusServiceUnavailable
			w.Header().Set("Retry-After", "1")
			out.Error = "the node is starting and waits for: " + cmp.Or(s.For, s.Reason)
		}
		w.Header().Set(startingHeader, "true")
		w.Header().Set("Content-Type", "application/json")
		w.WriteHeader(status)
		b, _ := json.Marshal(out) // strings and integers always encode
		_, _ = w.Write(b)         // who has gone needs no answer
	}
}
