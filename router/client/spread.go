package client

import (
	"context"
	"errors"
	"math"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/kvcluster/kvcluster/router/api"
)

// memberAttempts is the number of members that a query tries before the given addresses.
const memberAttempts = 2

// spreader implements Options.Spread. Queries start all its background work, so an unused client has none.
type spreader struct {
	given   *Client
	created time.Time
	opts    Options
	proxy   proxyFunc // for the members
	writes  ownWrites
	hints   ownerHints

	mu          sync.Mutex // also guards the mutable fields of the members
	members     []*member
	listing     periodic
	failedLists streak
	zoneMissing bool // the last list had no member in Options.Zone

	// Buffers of readyExcept.
	ready []*member
	loads []*nodeLoad
}

func newSpreader(given *Client, opts Options, proxy proxyFunc) *spreader {
	s := &spreader{given: given, created: time.Now(), opts: opts}
	if proxy != nil { // members are reached as the given addresses are, because NO_PROXY seldom lists them
		first, _ := url.Parse(given.bases[0]) // NewWithOptions has parsed it
		s.proxy = func(*http.Request) (*url.URL, error) { return proxy(&http.Request{URL: first}) }
	}
	return s
}

// query sends a query, to any ready member if the client spreads them.
func (c *Client) query(ctx context.Context, r call) (res response, err error) {
	if c.spreader != nil {
		return c.spreader.query(ctx, r)
	}
	err = c.do(ctx, r, &res)
	return res, err
}

func (s *spreader) query(ctx context.Context, r call) (response, error) {
	needed := s.writes.needed()
	owners := s.hints.of(r.query, s.opts.HashBlocks)
	var tried *member
	var notFound error
	for range memberAttempts {
		if ctx.Err() != nil || needed == unknownIndex {
			break
		}
		m, route, overloaded := s.pick(tried, owners)
		if overloaded {
			return response{}, errWithheld
		}
		if m == nil {
			break
		}
		res, err := s.queryMember(ctx, m, route, r)
		s.hints.observe(r.query, res.header)
		s.given.retries.record(r.previous, err)
		r.previous = err
		if err == nil && (needed == 0 || catalogIndex(res.header) >= needed) {
			return res, nil
		}
		if errors.Is(err, ErrNotFound) {
			notFound = err
		}
		// The member may lack a registration that the given node has already shown to the caller.
		if err == nil || notFound != nil {
			break
		}
		if ctx.Err() == nil && !s.given.retries.allows(err) {
			return res, err
		}
		tried = m
	}
	var res response
	err := s.given.do(ctx, r, &res)
	if notFound != nil && errors.Is(err, ErrNoServer) {
		err = notFound
	}
	return res, err
}

// pick begins a query at a ready member, preferably one of the named owners. It returns nil if there is none, and then
// reports whether overload is the cause.
func (s *spreader) pick(except *member, owners []string) (_ *member, route *Client, overloaded bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	now := time.Now()
	s.refresh(now)
	ready, loads := s.readyExcept(except, now)
	i := pickNode(loads, owners, now)
	if i < 0 {
		return nil, nil, slices.ContainsFunc(s.members, func(m *member) bool { return m.ready(now) && m.full(now) })
	}
	return ready[i], ready[i].route, false
}

// readyExcept returns the ready members that can take a query, and their records. They are valid while the caller holds mu.
func (s *spreader) readyExcept(except *member, now time.Time) ([]*member, []*nodeLoad) {
	s.ready = s.ready[:0]
	s.loads = s.loads[:0]
	for _, m := range s.members {
		if m != except && m.ready(now) && !m.full(now) {
			s.ready = append(s.ready, m)
			s.loads = append(s.loads, &m.load)
		}
	}
	return s.ready, s.loads
}

// full reports whether a ready member has as many queries in flight as it takes.
func (m *member) full(now time.Time) bool { return m.route.pools[0].queries.full(now) }

// queryMember completes the query that pick began.
func (s *spreader) queryMember(ctx context.Context, m *member, route *Client, r call) (res response, err error) {
	began := time.Now()
	r.cluster = m.cluster
	err = route.attemptUnless(ctx, 0, r, &res, func(ctx context.Context, _ uint32) bool { return s.isFrozen(ctx, m, route) })
	if err == nil && !m.sent(res) {
		err = errNotMember
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	now := time.Now()
	outcome := m.outcomeOf(ctx, err)
	m.load.done(outcome, began, now)
	if outcome == outcomeResponded {
		m.failedQueries = streak{}
	} else if outcome == outcomeFailed && m.failedQueries.fail(now) {
		s.warnUnused(m, err)
	}
	return res, err
}

// outcomeOf blames a member only for errors that the query itself cannot have caused. Otherwise one oversized
// prompt would direct all queries to the given addresses.
func (m *member) outcomeOf(ctx context.Context, err error) queryOutcome {
	if err == nil {
		return outcomeResponded
	}
	if errors.Is(ctx.Err(), context.Canceled) || errors.Is(err, ErrOverloaded) {
		return outcomeInconclusive
	}
	status, responded := errors.AsType[*Error](err)
	if !responded {
		return outcomeFailed
	}
	switch status.Status {
	case http.StatusUnauthorized, http.StatusForbidden, http.StatusMisdirectedRequest:
		return outcomeFailed
	case http.StatusRequestEntityTooLarge:
		return outcomeInconclusive
	}
	if status.cluster != m.cluster[0] { // a proxy has responded in its place
		return outcomeFailed
	}
	return outcomeInconclusive
}

// isFrozen is Client.isFrozen for a member.
func (s *spreader) isFrozen(ctx context.Context, m *member, route *Client) bool {
	ctx, cancel := context.WithTimeout(ctx, frozenAfter)
	defer cancel()
	<-route.probeAll(ctx)
	s.mu.Lock()
	defer s.mu.Unlock()
	return ctx.Err() != nil && slices.ContainsFunc(s.members, func(other *member) bool { return other != m && other.route != nil })
}

func (s *spreader) closeIdle() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, m := range s.members {
		m.closeIdle()
	}
}

// catalogIndex returns the api.CatalogHeader of a response, or 0.
func catalogIndex(h http.Header) uint64 {
	index, _ := strconv.ParseUint(h.Get(api.CatalogHeader), 10, 64)
	return index
}

const (
	// catalogLag is how far a node's catalog can be behind before it marks its responses stale (docs/guarantees.md).
	catalogLag = 5 * time.Second
	// unknownIndex stands for a change whose api.CatalogHeader a gateway has removed. No other node can confirm it.
	unknownIndex = math.MaxUint64
)

// ownWrites records a client's recent changes of the workers, so that its queries see them at any node.
type ownWrites struct {
	mu    sync.Mutex
	index uint64 // the highest api.CatalogHeader
	at    time.Time
	// unconfirmedAt is the time of the latest change without that header.
	unconfirmedAt time.Time
}

// observe takes every response of a given address.
func (w *ownWrites) observe(path string, res response) {
	if path != "/register" && path != "/unregister" {
		return
	}
	if res.status/100 != 2 && res.status != http.StatusConflict { // a repeated registration is a conflict
		return
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	index := catalogIndex(res.header)
	if index == 0 {
		w.unconfirmedAt = time.Now()
		return
	}
	if index > w.index || time.Since(w.at) >= catalogLag {
		w.index = index
		w.at = time.Now()
	}
}

// needed returns the catalog index that a response must have.
func (w *ownWrites) needed() uint64 {
	w.mu.Lock()
	defer w.mu.Unlock()
	switch {
	case time.Since(w.unconfirmedAt) < catalogLag:
		return unknownIndex
	case time.Since(w.at) < catalogLag:
		return w.index
	}
	return 0
}
