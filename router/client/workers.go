package client

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"math"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/kvcluster/kvcluster/router/api"
)

// Workers lists the registered workers. It retries as Query does.
func (c *Client) Workers(ctx context.Context) ([]api.Worker, error) {
	var workers []api.Worker
	err := c.do(ctx, call{method: http.MethodGet, path: "/workers", readOnly: true}, &workers)
	return workers, err
}

// Registrations is Workers without the states of the streams, which all show as pending. It needs no other node, and
// costs far less in a large fleet.
func (c *Client) Registrations(ctx context.Context) ([]api.Worker, error) {
	var workers []api.Worker
	err := c.do(ctx, call{method: http.MethodGet, path: "/workers?streams=false", readOnly: true}, &workers)
	return workers, err
}

// WorkerList is a version of a routing group's workers, as in api.RoutingView. Versions share the maps of unchanged
// workers.
type WorkerList struct {
	Workers []api.Worker
	tag     string             // "" if a gateway removes the ETag
	digests *api.WorkerDigests // nil if a gateway removes api.KnownWorkersHeader
	own     []api.Worker       // the basis of the next version, because a caller may sort or filter Workers
}

// RoutingWorkers lists the workers of a routing group for a caller that polls. It returns last
// itself, which may be nil at first, if the node confirms that it is current.
func (c *Client) RoutingWorkers(ctx context.Context, group string, last *WorkerList) (*WorkerList, error) {
	return c.pollWorkers(ctx, url.Values{"view": {api.RoutingView}, "routing_group": {cmp.Or(group, "default")}}, last)
}

// AllRoutingWorkers is RoutingWorkers for all routing groups.
func (c *Client) AllRoutingWorkers(ctx context.Context, last *WorkerList) (*WorkerList, error) {
	return c.pollWorkers(ctx, url.Values{"view": {api.RoutingView}}, last)
}

// AllRoutingWorkersUnless is AllRoutingWorkers for a caller that needs only the registrations. It also returns last if
// they have the given catalog.View.Digest, which a node checks in constant time.
func (c *Client) AllRoutingWorkersUnless(ctx context.Context, last *WorkerList, digest uint64) (*WorkerList, error) {
	return c.pollWorkers(ctx, url.Values{"view": {api.RoutingView}, "unless_digest": {strconv.FormatUint(digest, 16)}}, last)
}

func (c *Client) pollWorkers(ctx context.Context, params url.Values, last *WorkerList) (*WorkerList, error) {
	r := call{method: http.MethodGet, path: "/workers?" + params.Encode(), readOnly: true}
	r.header = http.Header{api.KnownWorkersHeader: {"none"}}
	conditional := last != nil && last.tag != ""
	if conditional {
		r.header.Set("If-None-Match", last.tag)
	}
	if last != nil && last.digests != nil {
		r.header.Set(api.KnownWorkersHeader, last.digests.String())
	}
	var res response
	if err := c.do(ctx, r, &res); err != nil {
		return nil, err
	}
	if res.status == http.StatusNotModified && (conditional || params.Has("unless_digest")) {
		return last, nil
	}
	list := &WorkerList{tag: res.header.Get("ETag")}
	// The body shows its form, because a gateway may change the media type.
	if !bytes.HasPrefix(res.body, []byte("{")) {
		if err := decode("/workers", res.body, &list.Workers); err != nil {
			return nil, err
		}
		return list, nil
	}
	var changes api.WorkerChanges
	if err := decode("/workers", res.body, &changes); err != nil {
		return nil, err
	}
	list.digests = api.ParseWorkerDigests(changes.Digests)
	if list.digests == nil {
		return nil, errors.New("decode the response of /workers: invalid digests; check that the address belongs to a kvcluster node")
	}
	list.own = list.merge(last, changes.Workers)
	list.Workers = slices.Clone(list.own)
	return list, nil
}

// merge returns the changed workers together with those of last whose buckets have not changed. last may be nil.
func (l *WorkerList) merge(last *WorkerList, changed []api.Worker) []api.Worker {
	if last == nil || last.digests == nil {
		return changed
	}
	all := make([]api.Worker, 0, len(last.own)+len(changed))
	for _, w := range last.own {
		if l.digests.Differ(last.digests, w.Instance) {
			continue
		}
		for len(changed) > 0 && changed[0].Instance < w.Instance {
			all = append(all, changed[0])
			changed = changed[1:]
		}
		all = append(all, w)
	}
	return append(all, changed...)
}

// Registration describes one rank of a worker.
type Registration struct {
	Instance  api.ID `json:"instance_id"`
	Model     string `json:"model_name"`
	Group     string `json:"routing_group,omitempty"` // "" = default
	BlockSize uint32 `json:"block_size"`
	Rank      uint32 `json:"dp_rank"`
	api.Registration
	// Unset names the fields of a registered rank that return to their defaults, separated by commas:
	// pool, pool_model, pool_parts, pool_standbys or pull_address. It needs api.FeatureModelPath.
	Unset string `json:"unset,omitempty"`
}

// Register adds one rank. It is idempotent: created is false if an identical registration
// exists. With api.FeatureModelPath, new values of ModelPath, PullAddress and the fields of pools change it in place.
// Any other different registration of the same rank is an *Error with status 409.
func (c *Client) Register(ctx context.Context, r Registration) (created bool, err error) {
	return c.register(ctx, r, "")
}

// RegisterPool is Register for a Mooncake master.
func (c *Client) RegisterPool(ctx context.Context, r Registration) (created bool, err error) {
	return c.register(ctx, r, api.TypePool)
}

func (c *Client) register(ctx context.Context, r Registration, engineType string) (created bool, err error) {
	body := struct {
		Registration
		Type string `json:"type,omitempty"`
	}{r, engineType}
	err = c.Post(ctx, "/register", body, nil)
	var refused *Error
	if !errors.As(err, &refused) || refused.Status != http.StatusConflict {
		return err == nil, err
	}
	if c.isRegistered(ctx, r, engineType == api.TypePool) {
		return false, nil
	}
	return false, err
}

// isRegistered reports whether a node confirms an identical registration.
func (c *Client) isRegistered(ctx context.Context, r Registration, asPool bool) bool {
	r.Group = cmp.Or(r.Group, "default")
	params := url.Values{"instance_id": {string(r.Instance)}, "streams": {"false"}}
	var workers []api.Worker
	if c.do(ctx, call{method: http.MethodGet, path: "/workers?" + params.Encode(), readOnly: true}, &workers) != nil {
		return false
	}
	return slices.ContainsFunc(workers, func(w api.Worker) bool {
		l, ok := w.Listeners[strconv.FormatUint(uint64(r.Rank), 10)]
		r := r.keeping(l.Registration)
		ok = ok && (!asPool || w.IsPool())
		l.Registration = l.WithReportOf(r.Registration) // the refusal shows that they are omitted, equal or not supported
		l.PullAddress = r.PullAddress
		return ok && r == Registration{w.Instance, w.Model, w.Group, w.BlockSize, r.Rank, l.Registration, r.Unset}
	})
}

// keeping returns r with the fields of pools that a registered rank keeps if r omits them.
func (r Registration) keeping(have api.Registration) Registration {
	unset := strings.Split(r.Unset, ",")
	if !slices.Contains(unset, "pool") {
		r.Pool = cmp.Or(r.Pool, have.Pool)
	}
	if !slices.Contains(unset, "pool_model") {
		r.PoolModel = cmp.Or(r.PoolModel, have.PoolModel)
	}
	if !slices.Contains(unset, "pool_parts") {
		r.PoolParts = cmp.Or(r.PoolParts, have.PoolParts)
	}
	if !slices.Contains(unset, "pool_standbys") {
		r.PoolStandbys = cmp.Or(r.PoolStandbys, have.PoolStandbys)
	}
	r.PoolURL = cmp.Or(r.PoolURL, have.PoolURL)
	return r
}

// Unregister removes all ranks of a worker. It returns once no query sees the worker's blocks.
func (c *Client) Unregister(ctx context.Context, instance api.ID, model string) error {
	return c.Post(ctx, "/unregister", map[string]any{"instance_id": instance, "model_name": model}, nil)
}

// Drain makes a worker unroutable on behalf of api.ByOperator or api.ByDiscovery. The worker keeps
// its blocks and streams. Drain is idempotent. It returns ErrNotFound for an unknown worker.
func (c *Client) Drain(ctx context.Context, instance api.ID, by string) (api.Drain, error) {
	return c.changeDrain(ctx, "/drain", map[string]any{"instance_id": instance, "by": by})
}

// DrainOver is an operator's Drain, after which routers move the worker's conversations gradually over a period, in
// whole seconds. It never extends a drain that has begun, and a period of 0 ends it. It returns ErrUnsupported if a node is
// too old.
func (c *Client) DrainOver(ctx context.Context, instance api.ID, period time.Duration) (api.Drain, error) {
	if period > 0 {
		if err := c.RequireFeature(ctx, api.FeatureGradualDrain); err != nil {
			return api.Drain{}, err
		}
	}
	return c.changeDrain(ctx, "/drain", map[string]any{"instance_id": instance, "over_seconds": int64(math.Ceil(period.Seconds()))})
}

// Undrain undoes one party's Drain. The worker is routable once no party drains it.
func (c *Client) Undrain(ctx context.Context, instance api.ID, by string) (api.Drain, error) {
	return c.changeDrain(ctx, "/undrain", map[string]any{"instance_id": instance, "by": by})
}

func (c *Client) changeDrain(ctx context.Context, path string, body map[string]any) (state api.Drain, err error) {
	err = c.Post(ctx, path, body, &state)
	// A caller must not take a missing route for a missing worker.
	if e, ok := errors.AsType[*Error](err); ok && e.Status == http.StatusNotFound && !strings.HasPrefix(e.Text, "instance ") {
		err = c.missingRoute(path, ErrRefused)
	}
	return state, err
}
