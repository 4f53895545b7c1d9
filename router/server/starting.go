package server

import (
	"cmp"
	"encoding/json"
	"io"
	"net/http"
	"time"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/server/internal/reports"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// Starting is the status of a node that has no Router yet.
type Starting struct {
	Node, Version string
	Since         time.Time
	api.Readiness // what it is waiting for
	// StoredWorkers, if set, returns the catalog in the node's Raft log, or nil. GET /workers then serves it.
	StoredWorkers func() *catalog.View
}

// startingHeader marks the status and error responses of a node that has no Router yet.
const startingHeader = "X-Kvcluster-Starting"

// startingHandler serves a node that has no Router yet. /health and /status return 200 with what the node is
// waiting for, so that a supervisor does not restart it. The dashboard, the stored workers and a minimal
// /metrics are also served. Every other route returns 503 with the same status.
func startingHandler(now func() Starting) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodGet && isDashboardPath(r.URL.Path) {
			serveDashboard(w, r)
			return
		}
		s := now()
		if serveStoredWorkers(w, r, s.StoredWorkers) {
			return
		}
		out := api.Starting{
			Readiness:      s.Readiness,
			Node:           s.Node,
			Version:        s.Version,
			WaitingSeconds: uint64(time.Since(s.Since) / time.Second),
		}
		status := http.StatusOK
		switch r.URL.Path {
		case "/health", "/status":
		case "/metrics": // so that the not-ready alert also fires for a starting node
			w.Header().Set("Content-Type", "text/plain; version=0.0.4")
			_, _ = io.WriteString(w, "# TYPE kvcluster_ready gauge\nkvcluster_ready 0\n")
			return
		default:
			status = http.StatusServiceUnavailable
			w.Header().Set("Retry-After", "1")
			out.Error = "the node is starting and waits for: " + cmp.Or(s.WaitingFor, s.Reason)
		}
		w.Header().Set(startingHeader, "true")
		w.Header().Set("Content-Type", "application/json")
		w.WriteHeader(status)
		b, _ := json.Marshal(out) // strings and integers always encode
		_, _ = w.Write(b)         // fails only if the client has disconnected
	}
}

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
	noStreams := Router{reports: new(reports.Table)} // only a stream's warnings need its configuration
	out := noStreams.describeWorkers(view, nil, r.URL.Query())
	w.Header().Set(unconfirmedHeader, "true")
	w.Header().Set("Content-Type", "application/json")
	_ = json.NewEncoder(w).Encode(out) // fails only if the client has gone
	return true
}
