package discovery

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net"
	"net/http"
	"net/url"
	"reflect"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
	"github.com/kvcluster/kvcluster/router/routing"
	"github.com/kvcluster/kvcluster/router/routing/engineapi"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// An engine is asked for its settings after a sign of a restart: its stream fails, or the router
// calls Recheck. It is also asked at an interval, in case there was no sign. The intervals grow
// with the fleet, which bounds the rate of requests.
const (
	// pollsPerResync and resyncPerEngine give the interval for an engine that responds.
	pollsPerResync, resyncPerEngine = 5, 100 * time.Millisecond
	// retryPerEngine gives the interval for one that does not.
	retryPerEngine = 5 * time.Millisecond
	dialTimeout    = 2 * time.Second
)

// StaticConfig lists the engines.
type StaticConfig struct {
	URLs      []*url.URL                 // with distinct WorkerIDs
	Ports     map[string]engineapi.Ports // by URL, for engines that report no publishers
	Group     string
	EngineKey func() string
	Poll      time.Duration // between two reads of the worker list
	// Maintainer is this router's entry in the maintainers of its workers. See catalog.WithMaintainer.
	Maintainer string
}

// Static keeps a fixed list of engines registered, and implements routing.StaticEngines.
type Static struct {
	cfg       StaticConfig
	index     *client.Client
	transport http.RoundTripper // to engines
	log       *slog.Logger

	engines   []*staticEngine
	byURL     map[string]*staticEngine
	listed    map[api.ID]bool
	describes chan struct{} // semaphore
	described chan struct{} // wakes Run
	changed   chan struct{} // wakes the router
	published atomic.Pointer[[]routing.StaticEngine]
}

type staticEngine struct {
	id       api.ID
	url      *url.URL
	wake     chan struct{}
	report   atomic.Pointer[report] // nil until it has loaded
	failed   atomic.Bool            // a request for its settings has failed
	unusable atomic.Value           // a string: why it has no report although it responds
	noScores atomic.Value           // a string: why it is served without scores

	registration // only Run uses it
}

// WorkerID returns the ID under which the engine at a URL is registered.
func WorkerID(u *url.URL) api.ID { return api.ID(u.Host + u.Path) }

// NewStatic sends no request.
func NewStatic(cfg StaticConfig, index *client.Client, log *slog.Logger) *Static {
	s := &Static{
		cfg: cfg, index: index, log: log, byURL: map[string]*staticEngine{}, listed: map[api.ID]bool{},
		transport: &http.Transport{DisableKeepAlives: true, DialContext: (&net.Dialer{Timeout: dialTimeout}).DialContext},
		describes: make(chan struct{}, maxDescribes), described: make(chan struct{}, 1), changed: make(chan struct{}, 1),
	}
	for _, u := range cfg.URLs {
		e := &staticEngine{id: WorkerID(u), url: u, wake: make(chan struct{}, 1)}
		s.engines, s.byURL[u.String()] = append(s.engines, e), e
		s.listed[e.id] = true
	}
	s.publish(s.reports())
	return s
}

// Engines implements routing.StaticEngines.
func (s *Static) Engines() []routing.StaticEngine { return *s.published.Load() }

// Changed implements routing.StaticEngines.
func (s *Static) Changed() <-chan struct{} { return s.changed }

// Recheck implements routing.StaticEngines.
func (s *Static) Recheck(url string) {
	if e := s.byURL[url]; e != nil {
		signal(e.wake)
	}
}

// Dropped implements routing.StaticEngines.
func (s *Static) Dropped(w api.Worker) bool {
	others, dropped := s.dropped(w)
	return dropped && others == ""
}

// dropped reports whether only an earlier command line of this router had w, and returns its other maintainers.
func (s *Static) dropped(w api.Worker) (others string, dropped bool) {
	if w.Group == s.cfg.Group && s.listed[w.Instance] {
		return "", false
	}
	return catalog.WithoutMaintainer(firstRank(w).Maintainers, s.cfg.Maintainer)
}

// reports returns the latest report of each engine.
func (s *Static) reports() []*report {
	reports := make([]*report, len(s.engines))
	for i, e := range s.engines {
		reports[i] = e.report.Load()
	}
	return reports
}

// publish gives the router the model of each report, and what is wrong with the engine.
func (s *Static) publish(reports []*report) {
	list := make([]routing.StaticEngine, len(s.engines))
	for i, e := range s.engines {
		list[i] = routing.StaticEngine{ID: e.id, URL: e.url.String()}
		if reports[i] != nil {
			list[i].Model = reports[i].Model
			list[i].Fault, _ = e.noScores.Load().(string)
		} else {
			list[i].Fault, _ = e.unusable.Load().(string)
			list[i].Pending = !e.failed.Load()
		}
	}
	if old := s.published.Swap(&list); old != nil && !slices.Equal(*old, list) {
		signal(s.changed)
	}
}

// Run follows the engines until ctx ends. They stay registered afterwards.
func (s *Static) Run(ctx context.Context) {
	var tasks sync.WaitGroup
	defer tasks.Wait()
	for _, e := range s.engines {
		tasks.Go(func() { s.watch(ctx, e) })
	}
	s.keepRegistered(ctx)
}

// watch keeps an engine's report current.
func (s *Static) watch(ctx context.Context, e *staticEngine) {
	n := time.Duration(len(s.engines))
	retry, resync := max(s.cfg.Poll/2, n*retryPerEngine), max(pollsPerResync*s.cfg.Poll, n*resyncPerEngine)
	for logged, doubted := slog.LevelDebug, false; ; {
		last, delay := e.report.Load(), retry
		r, err := s.describe(ctx, e.url, last == nil || last.down)
		switch {
		case ctx.Err() != nil:
			return
		case err != nil:
			level, message := explain(err)
			if unavailable(err) {
				e.unusable.Store("")
			} else {
				e.unusable.Store(fmt.Sprintf("%s: %v", message, err))
			}
			// The router reports an engine that it has used and that stops responding.
			if level > logged && (last == nil || level > slog.LevelInfo) {
				logged = level
				s.log.Log(ctx, level, message, "engine", e.url.String(), "error", err)
			}
			if last != nil {
				e.report.Store(&report{last.Description, last.noEvents, last.unreported, true})
			} else if !e.failed.Swap(true) {
				signal(s.described)
			}
		case r.noEvents != "" && last != nil && last.noEvents == "" && !doubted:
			doubted = true // an engine that is stopping closes its publishers first
		default:
			logged, doubted, delay = slog.LevelDebug, false, resync/2+rand.N(resync/2+1)
			e.report.Store(r)
			if !reflect.DeepEqual(r, last) {
				signal(s.described)
			}
		}
		select {
		case <-ctx.Done():
			return
		case <-e.wake:
		case <-time.After(delay):
		}
	}
}

// explain returns the log message for a failed request for an engine's settings.
func explain(err error) (slog.Level, string) {
	switch {
	case unavailable(err):
		return slog.LevelInfo, "waiting for an engine to load; if it has, check its URL"
	case errors.Is(err, engineapi.ErrUnauthorized):
		return slog.LevelWarn, "cannot use an engine; supply its API key with --engine-key-file"
	}
	return slog.LevelWarn, "cannot use an engine; give the base URL of vLLM or SGLang, such as http://host:8000"
}

// describe accepts any server that lists a model. SGLang does that before it has warmed up, so
// an engine that is loading must also pass its health check.
func (s *Static) describe(ctx context.Context, u *url.URL, loading bool) (*report, error) {
	select {
	case s.describes <- struct{}{}:
		defer func() { <-s.describes }()
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	ctx, cancel := context.WithTimeout(ctx, engineapi.DescribeTimeout)
	defer cancel()
	engine := engineapi.Engine{URL: u, Authorization: engineapi.Bearer(s.cfg.EngineKey), Transport: s.transport, Ports: s.cfg.Ports[u.String()]}
	if loading {
		if err := engine.Check(ctx, "/health", nil); unavailable(err) {
			return nil, err
		}
	}
	r, err := describe(ctx, engine)
	switch {
	case err != nil:
		return nil, err
	case r.Model == "":
		return nil, fmt.Errorf("%s/v1/models lists no model", u)
	case r.unreported:
		r.noEvents += "; " + engineapi.PortFlagsAdvice
	}
	return r, nil
}
