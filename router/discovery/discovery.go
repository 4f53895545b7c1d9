// Package discovery keeps a cluster's workers equal to the Kubernetes pods that match a label
// selector (Discoverer), or to a list of URLs (Static).
//
// A Discoverer follows the pods (pods.go), reads their settings (settings.go), asks their engines (engine.go), and
// applies the difference to the worker list (reconcile.go). An engine that cannot be indexed gets a stand-in
// (standin.go). A Static asks its engines (static.go), and registers them for a router (staticregister.go).
//
// Discovery stores nothing. A pod's worker has the ID PREFIX/NAMESPACE/NAME/UID, so the worker list shows which
// workers belong to discovery and to which pod. A worker is unregistered only on evidence from
// the API server or the engine, never because a request failed: its blocks may be beyond the
// engine's replay buffer.
package discovery

import (
	"context"
	"fmt"
	"log/slog"
	"net/http"
	"regexp"
	"slices"
	"sync"
	"time"

	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/rest"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
	"github.com/kvcluster/kvcluster/transport"
)

// AllNamespaces stands for every namespace in Config.Namespaces.
const AllNamespaces = ""

const (
	minRetryDelay = 250 * time.Millisecond
	maxRetryDelay = 10 * time.Second
	// maxDescribes bounds concurrent requests to engines.
	maxDescribes = 32
)

// Config selects the pods.
type Config struct {
	Namespaces []string
	Selector   string
	Prefix     string            // of worker IDs; one Discoverer owns all workers with it
	Defaults   map[string]string // settings for pods without the annotation
	EngineKey  func() string
	Resync     time.Duration // interval between full lists
}

// Discoverer registers and unregisters engine pods.
type Discoverer struct {
	cfg       Config
	defaults  settings
	pods      dynamic.NamespaceableResourceInterface
	index     *client.Client
	transport http.RoundTripper // to engines
	log       *slog.Logger

	changed   chan struct{}
	describes chan struct{} // semaphore
	tasks     sync.WaitGroup

	mu      sync.Mutex
	engines map[api.ID]*engine
	listed  map[string]bool // entries of cfg.Namespaces that have had a full list
	carried map[api.ID]bool // servers whose drain by an operator must outlast a new registration
}

var dnsLabel = regexp.MustCompile(`^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?$`)

// New validates the configuration. It sends no request.
func New(cfg Config, kube *rest.Config, index *client.Client, log *slog.Logger) (*Discoverer, error) {
	selector, err := labels.Parse(cfg.Selector)
	if err != nil {
		return nil, fmt.Errorf("invalid --selector %q: %w", cfg.Selector, err)
	}
	if selector.Empty() {
		return nil, fmt.Errorf("invalid --selector %q: it matches every pod; expected a label such as app=vllm", cfg.Selector)
	}
	if !dnsLabel.MatchString(cfg.Prefix) {
		return nil, fmt.Errorf("invalid --id-prefix %q: expected up to 63 lowercase letters, digits and hyphens", cfg.Prefix)
	}
	if cfg.Resync < time.Second {
		return nil, fmt.Errorf("invalid --resync %v: expected at least 1s", cfg.Resync)
	}
	cfg.Namespaces = slices.Compact(slices.Sorted(slices.Values(cfg.Namespaces)))
	for _, namespace := range cfg.Namespaces {
		if !dnsLabel.MatchString(namespace) && (namespace != AllNamespaces || len(cfg.Namespaces) > 1) {
			return nil, fmt.Errorf("invalid --namespace %q: expected up to 63 lowercase letters, digits and hyphens", namespace)
		}
	}
	defaults, err := builtinSettings.with(cfg.Defaults)
	if err != nil {
		return nil, fmt.Errorf("--default: %w", err)
	}
	kubernetes, err := dynamic.NewForConfig(kube)
	if err != nil {
		return nil, fmt.Errorf("configure the Kubernetes client: %w", err)
	}
	return &Discoverer{
		cfg: cfg, defaults: defaults, index: index, log: log, transport: &http.Transport{DisableKeepAlives: true},
		pods:    kubernetes.Resource(schema.GroupVersionResource{Version: "v1", Resource: "pods"}),
		changed: make(chan struct{}, 1), describes: make(chan struct{}, maxDescribes),
		engines: map[api.ID]*engine{}, listed: map[string]bool{}, carried: map[api.ID]bool{},
	}, nil
}

// Run reconciles until ctx ends. The workers stay registered afterwards.
func (d *Discoverer) Run(ctx context.Context) {
	defer d.tasks.Wait()
	for _, namespace := range d.cfg.Namespaces {
		d.tasks.Go(func() { d.follow(ctx, namespace) })
	}
	var retry backoff
	for delay := d.cfg.Resync; ; {
		select {
		case <-ctx.Done():
			return
		case <-d.changed:
		case <-time.After(delay):
		}
		if err := d.reconcile(ctx); err == nil {
			delay, retry = d.cfg.Resync, 0
		} else if ctx.Err() == nil {
			delay = retry.next()
			d.log.Warn("cannot update the workers; retrying", "error", err, "retry_in", delay)
		}
		transport.Sleep(ctx, minRetryDelay) // batches the changes of a rollout
	}
}

func (d *Discoverer) notify() { signal(d.changed) }

// signal wakes the receiver of a channel with capacity 1.
func signal(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// backoff is the previous retry delay.
type backoff time.Duration

func (b *backoff) next() time.Duration {
	delay := min(max(2*time.Duration(*b), minRetryDelay), maxRetryDelay)
	*b = backoff(delay)
	return delay
}
