package runner

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/chaos/run/internal/check"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
)

const (
	clientTimeout = 3 * time.Second
	queryEvery    = 125 * time.Millisecond // per node
	readyEvery    = 500 * time.Millisecond // well below --drain-delay
	statusEvery   = time.Second
	listEvery     = time.Second // at one node
	registerEvery = 2 * time.Second
	spares        = 5
	spareModel    = "spare"
	slowHandover  = "its stream is paused by a slow handover"
)

// target is a running node and its clients.
type target struct {
	trafficNode
	client *client.Client
	stop   context.CancelFunc
	ready  atomic.Bool
}

func (t *traffic) watch(ctx context.Context, n *target) {
	rng := rand.New(rand.NewPCG(t.cfg.Seed, uint64(n.PID)))
	t.repeat(ctx, queryEvery, func() { t.query(ctx, n, rng) })
	t.repeat(ctx, readyEvery, func() { n.ready.Store(n.client.Get(ctx, "/ready", nil, nil) == nil) })
	t.repeat(ctx, statusEvery, func() { t.status(ctx, n) })
}

// query asks for the latest request's prompt, whose scores have just changed, or for any other.
func (t *traffic) query(ctx context.Context, n *target, rng *rand.Rand) {
	r := check.Response{Node: n.Name, Ready: n.ready.Load(), Prompt: rng.IntN(len(t.prompts))}
	if rng.IntN(3) == 0 {
		t.record(func() { r.Prompt = t.lastServed })
	}
	r.Sent = t.Now()
	scores, err := n.client.Query(ctx, client.Query{Model: model, Tokens: t.prompts[r.Prompt].tokens})
	switch {
	case ctx.Err() != nil:
		return
	case err != nil:
		r.Error = err.Error()
	case scores.Partial:
		r.Mark = "partial: " + strings.Join(scores.Missing[:min(len(scores.Missing), 2)], "; ")
		others := slices.DeleteFunc(slices.Clone(scores.Missing), func(reason string) bool { return strings.HasSuffix(reason, slowHandover) })
		if !scores.Stale && len(scores.Missing) > 0 {
			r.Handover = len(others) == 0
			r.Backlog = !r.Handover && len(slices.DeleteFunc(others, api.IsBacklog)) == 0
		}
	case scores.Stale:
		r.Mark = "stale"
	}
	if err == nil {
		for _, w := range t.h.Workers {
			r.Scores = append(r.Scores, int(scores.Instances[w.Name].Longest+blockSize-1)/blockSize)
			if slices.ContainsFunc(scores.Doubts, func(d api.Doubt) bool { return d.TooLow && d.Concerns(w.Name) }) {
				r.MayBeLow = append(r.MayBeLow, w.Name)
			}
			if slices.ContainsFunc(scores.Doubts, func(d api.Doubt) bool { return d.TooHigh && d.Concerns(w.Name) }) {
				r.MayBeHigh = append(r.MayBeHigh, w.Name)
			}
		}
	}
	t.record(func() {
		r.Done = t.Now()
		t.h.Responses = append(t.h.Responses, r)
	})
}

func (t *traffic) status(ctx context.Context, n *target) {
	var s api.Status
	var starting *client.Starting
	out := check.Status{Node: n.Name}
	if err := n.client.Get(ctx, "/status", nil, &s); errors.As(err, &starting) {
		out.Problems = []string{"not_ready"}
	}
	for _, p := range s.Problems {
		out.Problems = append(out.Problems, p.Kind)
	}
	if c := s.Cluster; c != nil {
		out.Striped = c.Striped > 0
		out.Whole = s.Ready && c.Leader != "" && c.Alive == c.Members && c.Unready+c.Unowned+c.Unreadable+c.Changes == 0 && !out.Quarantine()
		out.Whole = out.Whole && len(c.CutLinks) == 0 // TCP's backoff keeps a relay in use after the partition
	}
	t.record(func() {
		out.At = t.Now()
		t.h.Statuses = append(t.h.Statuses, out)
	})
}

func (t *traffic) list(ctx context.Context, n *target, audit bool) error {
	l := check.Listing{Sent: t.Now(), Node: n.Name, Audit: audit, WithoutReplay: map[string]string{}}
	workers, err := n.client.Workers(ctx)
	if err != nil {
		return fmt.Errorf("list the workers of %s: %w", n.Name, err)
	}
	l.Done = t.Now()
	for _, w := range workers {
		l.Workers = append(l.Workers, string(w.Instance))
		if rank := w.Listeners["0"]; rank.Replay == "" {
			l.WithoutReplay[string(w.Instance)] = rank.Reader
		}
		if slices.Contains(w.Listeners["0"].WarningKinds, "memory_limit") {
			l.Dropped = append(l.Dropped, string(w.Instance))
		}
		if slices.Contains(w.Listeners["0"].WarningKinds, "events_lost") {
			l.Cleared = append(l.Cleared, string(w.Instance))
		}
	}
	t.record(func() { t.h.Listings = append(t.h.Listings, l) })
	return nil
}

// anyNode returns a function that calls fn with a random running node, if there is one.
func (t *traffic) anyNode(stream uint64, fn func(*target)) func() {
	rng := rand.New(rand.NewPCG(t.cfg.Seed, stream))
	return func() {
		if nodes := t.running(); len(nodes) > 0 {
			fn(nodes[rng.IntN(len(nodes))])
		}
	}
}

// firstSpare is the ID of the first spare worker.
const firstSpare = 1000

// spareWorkers is the state of the registrations that come and go. Its mutex is held during each call.
type spareWorkers struct {
	sync.Mutex
	added, removed int
	// withReplay is normally unset, so that rebalancing moves only streams whose scores are checked.
	withReplay bool
}

// churn registers a new spare worker or unregisters the oldest. A call with an unknown outcome is repeated by the
// next one. All spares use one idle engine.
func (t *traffic) churn(ctx context.Context, n *target) {
	s := &t.spares
	s.Lock()
	defer s.Unlock()
	c := check.Registration{Sent: t.Now(), Remove: s.added-s.removed > spares, Outcome: check.Unknown}
	count := &s.added
	if c.Remove {
		count = &s.removed
	}
	c.Worker = strconv.Itoa(firstSpare + *count)
	var err error
	if c.Remove {
		err = n.client.Unregister(ctx, api.ID(c.Worker), spareModel)
	} else {
		spare := registration(c.Worker, spareModel, t.spare)
		if !s.withReplay {
			spare.Replay = ""
		}
		_, err = n.client.Register(ctx, spare)
	}
	c.Done = t.Now()
	if err == nil {
		c.Outcome = check.Acknowledged
	} else if c.Remove && errors.Is(err, client.ErrNotFound) {
		c.Outcome = check.NotFound
	}
	if c.Outcome != check.Unknown {
		*count++
	}
	t.record(func() { t.h.Registrations = append(t.h.Registrations, c) })
}

// GiveSparesReplay replaces the spare workers by ones with a replay endpoint. Later ones have one too, until end is called.
func (t *traffic) GiveSparesReplay(ctx context.Context) (end func()) {
	set := func(withReplay bool) {
		t.spares.Lock()
		defer t.spares.Unlock()
		t.spares.withReplay = withReplay
	}
	set(true)
	n := t.running()[0]
	for range 2 * (spares + 1) {
		t.churn(ctx, n)
	}
	return func() { set(false) }
}
