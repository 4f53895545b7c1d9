package router

import (
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"net/http"
	"net/url"
	"strconv"
	"sync"
	"time"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// Collecting the streams' states costs time per rank, on every node, so they are reused for
// longer in a larger fleet. A credited stream that fails changes the catalog, which ends the reuse.
const (
	stateAgePerRank = 5 * time.Millisecond
	maxStateAge     = 10 * time.Second
)

type streamHealth struct {
	state StreamState
	fault string // why it is pending or failed; "" while it is still connecting
}

// streamHealthCache shares one collection of the streams' states among all polling routers.
type streamHealthCache struct {
	mu      sync.Mutex // guards the fields below
	index   uint64     // catalog index of the cached collection
	expires time.Time
	streams map[streamKey]streamHealth // replaced as a whole, never modified
}

func (h *streamHealthCache) get(cluster Cluster, view *catalog.View) map[streamKey]streamHealth {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.index >= view.Index && time.Now().Before(h.expires) {
		return h.streams
	}
	all := cluster.Streams()
	age := min(time.Duration(len(all))*stateAgePerRank, maxStateAge)
	unsettled := false
	h.streams = make(map[streamKey]streamHealth, len(all))
	for i := range all {
		s := &all[i]
		health := streamHealth{state: s.State}
		if s.State == StreamPending || s.State == StreamFailed {
			health.fault = s.LastError
			unsettled = true
		}
		h.streams[streamKey{s.Instance, s.Rank}] = health
	}
	if unsettled {
		age /= 5
	}
	h.index = view.Index
	h.expires = time.Now().Add(age)
	return h.streams
}

// routingView serves GET /workers?view=routing: the list without counters and warnings, so that
// it rarely changes and a poll usually gets status 304.
func (c *call) routingView(params url.Values) error {
	view := c.router.cluster.View()
	if params.Get("unless_digest") == strconv.FormatUint(view.Digest(), 16) {
		c.empty(http.StatusNotModified)
		return nil
	}
	streams := c.router.streamHealth.get(c.router.cluster, view)
	tag := c.routingTag(view, streams, params)
	c.w.Header().Set("ETag", tag)
	if c.r.Header.Get("If-None-Match") == tag {
		c.empty(http.StatusNotModified)
		return nil
	}
	workers := c.router.describeCatalog(view, nil)
	for i, w := range view.Workers() {
		var states []StreamState
		for _, rank := range w.Ranks {
			l := workers[i].Listeners[rankKey(rank.Rank)]
			if s, ok := streams[streamKey{w.Instance, rank.Rank}]; ok {
				l.Status = string(s.state)
				l.LastError = s.fault
			}
			workers[i].Listeners[rankKey(rank.Rank)] = l
			states = append(states, StreamState(l.Status))
		}
		workers[i].Status = string(aggregate(states))
	}
	return c.respond(http.StatusOK, filterWorkers(workers, params))
}

// routingTag hashes what routers act on, so all nodes agree on it.
func (c *call) routingTag(view *catalog.View, streams map[streamKey]streamHealth, params url.Values) string {
	b := c.out[:0]
	for _, w := range view.Workers() {
		if !selected(params, w.Group.Key.Model, w.Group.Key.RoutingGroup) {
			continue
		}
		for i := range w.Ranks {
			r := &w.Ranks[i]
			b = binary.AppendUvarint(binary.AppendUvarint(b, uint64(r.Rank)), uint64(w.Drainers))
			if r.DynamoPublisher != 0 {
				b = binary.AppendUvarint(b, r.DynamoPublisher)
			}
			fault := streams[streamKey{w.Instance, r.Rank}].fault
			for _, text := range [...]string{w.Instance, w.Group.Key.Model, w.Group.Key.RoutingGroup, r.ServingURL, r.EngineType, fault} {
				b = append(binary.AppendUvarint(b, uint64(len(text))), text...)
			}
		}
	}
	c.out = b
	sum := sha256.Sum256(b)
	return fmt.Sprintf(`W/"%x"`, sum[:12])
}

// viewOf returns whether a request for the worker list asks for api.RoutingView.
func viewOf(params url.Values) (routing bool, err error) {
	if view := params.Get("view"); view != "" && view != api.RoutingView {
		return false, &apiError{
			status: http.StatusBadRequest,
			text:   fmt.Sprintf("invalid view %.80q: expected %s, or omit it", view, api.RoutingView),
			field:  "view",
		}
	}
	return params.Get("view") != "", nil
}
