package server

import (
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"iter"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/zeebo/xxh3"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// Collecting the streams' states costs time per rank, on every node, so they are reused for
// longer in a larger fleet. A credited stream that fails changes the catalog, which ends the reuse
// once the collection has the least age. Otherwise a rollout would cause one for every poll of every router.
const (
	minStateAgePerRank = 200 * time.Microsecond
	stateAgePerRank    = 5 * time.Millisecond
	maxStateAge        = 10 * time.Second
)

type streamHealth struct {
	state StreamState
	fault string // why it is pending or failed; "" while it is still connecting
	// deviceOnly says that it holds no block in a lower tier.
	deviceOnly bool
	clears     uint64 // see api.Listener
}

// streamHealthCache shares one collection of the streams' states among all polling routers.
type streamHealthCache struct {
	mu      sync.Mutex // guards the fields below
	index   uint64     // catalog index of the cached collection
	minAge  time.Time  // until which a change of the catalog is ignored
	expires time.Time
	streams map[streamKey]streamHealth // replaced as a whole, never modified
}

func (h *streamHealthCache) get(cluster Cluster, view *catalog.View) map[streamKey]streamHealth {
	h.mu.Lock()
	defer h.mu.Unlock()
	if now := time.Now(); now.Before(h.minAge) || h.index >= view.Index && now.Before(h.expires) {
		return h.streams
	}
	all := cluster.Streams()
	age := min(time.Duration(len(all))*stateAgePerRank, maxStateAge)
	unsettled := false
	h.streams = make(map[streamKey]streamHealth, len(all))
	for i := range all {
		s := &all[i]
		health := streamHealth{state: s.State, deviceOnly: slices.Max(s.Held[indexer.Host:]) == 0}
		if s.Held[indexer.Device] == 0 {
			health.clears = s.Resets
		}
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
	h.minAge = time.Now().Add(min(time.Duration(len(all))*minStateAgePerRank, age))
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
	c.w.Header().Add("Vary", api.KnownWorkersHeader)
	if c.r.Header.Get("If-None-Match") == tag {
		c.empty(http.StatusNotModified)
		return nil
	}
	if text := c.r.Header.Get(api.KnownWorkersHeader); text != "" {
		return c.workerChanges(view, streams, params, api.ParseWorkerDigests(text))
	}
	workers := []api.Worker{}
	for w := range selectedWorkers(view, params) {
		workers = append(workers, c.router.describeForRouting(w, streams))
	}
	return c.respond(http.StatusOK, workers)
}

// workerChanges responds with the workers that a caller lacks. known may be nil.
func (c *call) workerChanges(view *catalog.View, streams map[streamKey]streamHealth, params url.Values, known *api.WorkerDigests) error {
	var digests api.WorkerDigests
	keyDigest := uint32(xxh3.HashString(c.router.digestKeyID()))
	for w := range selectedWorkers(view, params) {
		digests.Add(api.ID(w.Name), routingDigest(w, streams)+keyDigest)
	}
	changes := api.WorkerChanges{Digests: digests.String(), Workers: []api.Worker{}}
	for w := range selectedWorkers(view, params) {
		if known == nil || digests.Differ(known, api.ID(w.Name)) {
			changes.Workers = append(changes.Workers, c.router.describeForRouting(w, streams))
		}
	}
	return c.respondAs(api.WorkerChangesType, http.StatusOK, changes)
}

func selectedWorkers(view *catalog.View, params url.Values) iter.Seq[catalog.Worker] {
	return func(yield func(catalog.Worker) bool) {
		wanted := map[*catalog.Group]bool{}
		for _, g := range view.Groups() {
			if selected(params, g.Key.Model, g.Key.RoutingGroup) {
				wanted[g] = true
			}
		}
		if len(wanted) == 0 { // as for the stand-ins of most fleets
			return
		}
		if params.Has("instance_id") {
			if w, ok := view.Worker(params.Get("instance_id")); ok && wanted[w.Group] {
				yield(w)
			}
			return
		}
		for _, w := range view.Workers() {
			if wanted[w.Group] && !yield(w) {
				return
			}
		}
	}
}

func (r *Router) describeForRouting(w catalog.Worker, streams map[streamKey]streamHealth) api.Worker {
	worker := r.describeWorker(w, nil)
	var states []StreamState
	for _, rank := range w.Ranks {
		l := worker.Listeners[rankKey(rank.Rank)]
		l.Doubts = nil // the view is cached; routers get them with the scores
		if s, ok := streams[streamKey{w.Name, rank.Rank}]; ok {
			l.Status = string(s.state)
			l.LastError = s.fault
			l.Clears = s.clears
		}
		worker.Listeners[rankKey(rank.Rank)] = l
		states = append(states, StreamState(l.Status))
	}
	worker.Status = string(aggregate(states))
	worker.PrefixStep = prefixStep(w, streams)
	if r.cfg.Access.Derived != nil { // as in listWorker
		worker.MetricsID = r.metricsID(w)
	}
	return worker
}

// prefixStep returns api.Worker.PrefixStep. Only the device shows a hybrid model's blocks before their first checkpoint.
func prefixStep(w catalog.Worker, streams map[streamKey]streamHealth) uint32 {
	traits := w.Group.Traits
	for i := 0; traits.Hybrid && i < len(w.Ranks); i++ {
		if r := &w.Ranks[i]; r.IsPool() || !streams[streamKey{w.Name, r.Rank}].deviceOnly {
			return 0
		}
	}
	return (max(traits.Chunk, 1) + traits.MinLoad) * w.Group.BlockSize
}

// routingDigest hashes all that describeForRouting reads.
func routingDigest(w catalog.Worker, streams map[streamKey]streamHealth) uint32 {
	h := uint64(prefixStep(w, streams))<<32 + uint64(w.Drainers) + uint64(w.Period.Start<<8+w.Period.End<<2)
	for i := range w.Ranks {
		r := &w.Ranks[i]
		health := streams[streamKey{w.Name, r.Rank}]
		h += r.Digest() + health.clears
		for _, text := range [...]string{
			r.Topic, r.Lora, r.Salt, r.EngineType, r.ServingURL, r.HashSeed, r.HashStrategy, r.HashAlgorithm,
			strconv.FormatBool(r.CountCopies), strconv.FormatBool(r.NoFullReports), strconv.FormatBool(r.Discovered),
			r.Pool, r.PoolURL, r.PoolModel, strconv.FormatUint(uint64(r.PoolParts), 10), r.PoolStandbys, r.ModelPath,
			strconv.FormatBool(r.UntrackedGroups), strconv.FormatUint(uint64(r.Capacity), 10), r.UnindexedReason, r.Maintainers,
			string(health.state), health.fault,
		} {
			h = xxh3.HashStringSeed(text, h)
		}
		if r.PullAddress != "" { // without one, nodes of release 1.2 have the same digest
			h = xxh3.HashStringSeed(r.PullAddress, h)
		}
	}
	return uint32(h)
}

// routingTag hashes what routers act on, so all nodes agree on it.
func (c *call) routingTag(view *catalog.View, streams map[streamKey]streamHealth, params url.Values) string {
	b := append(c.out[:0], c.router.digestKeyID()...)
	for w := range selectedWorkers(view, params) {
		b = binary.AppendUvarint(b, uint64(prefixStep(w, streams)))
		if w.Period.End != 0 {
			b = binary.AppendVarint(binary.AppendVarint(b, w.Period.Start), w.Period.End)
		}
		for i := range w.Ranks {
			r := &w.Ranks[i]
			b = binary.AppendUvarint(binary.AppendUvarint(b, uint64(r.Rank)), uint64(w.Drainers))
			if r.DynamoPublisher != 0 {
				b = binary.AppendUvarint(b, r.DynamoPublisher)
			}
			health := streams[streamKey{w.Name, r.Rank}]
			if health.clears > 0 {
				b = binary.AppendUvarint(b, health.clears)
			}
			for _, text := range [...]string{w.Name, w.Group.Key.Model, w.Group.Key.RoutingGroup, r.ServingURL, r.EngineType, health.fault} {
				b = append(binary.AppendUvarint(b, uint64(len(text))), text...)
			}
			if r.Pool != "" {
				b = append(binary.AppendUvarint(b, uint64(len(r.Pool))), r.Pool...)
			}
			if r.PullAddress != "" {
				b = append(binary.AppendUvarint(b, uint64(len(r.PullAddress))), r.PullAddress...)
			}
			if r.Maintainers != "" { // a router adds its name again if another has overwritten it
				b = append(binary.AppendUvarint(b, uint64(len(r.Maintainers))), r.Maintainers...)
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
