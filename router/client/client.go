// Package client is the Go client of kvcluster's HTTP API. It is meant for import, and needs no cgo.
//
// A Client holds the addresses of several nodes of one cluster. It uses one node until that
// node fails, then retries on the next and stays there. The timeout given to New limits each
// attempt; the context limits the whole call. After a partial or stale response, it also leaves
// a node that is isolated from the cluster if another node is healthy. It leaves a frozen node
// after three seconds, and skips addresses that belong to another cluster than most.
//
// When a connection fails or times out, the client drops its other connections to that address too.
//
// Queries do not multiply the load of slow nodes. Retries after a timeout or a 5xx status stop while more than one
// for ten successful queries fails. A node that refuses queries gets fewer; see ErrOverloaded.
//
// With Options.Spread, Query and QueryRanks use the cluster's ready nodes instead, the near ones first. A gateway
// should set it, because the node that receives a query does most of its work.
//
// Query, QueryRanks, Workers, RoutingWorkers, Register, Unregister, Drain, Undrain, Routing and Report are typed.
// Get, Post and Delete reach every other route.
// NewWithOptions adds a bearer token and TLS settings.
//
// The nodes must run version 1.2 or later.
package client

import (
	"cmp"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/url"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/kvcluster/kvcluster/router/api"
)

// Every failure except an ended context or an undecodable response wraps one of these.
var (
	// ErrNoServer means that no node responded, or that every node is still starting.
	ErrNoServer = errors.New("no node answers")
	// ErrNotFound is HTTP 404. For a query, no worker is registered for the model and routing group.
	ErrNotFound = errors.New("not found")
	// ErrBadRequest is HTTP 400 or 422. Retrying cannot help.
	ErrBadRequest = errors.New("bad request")
	// ErrRefused is any other error status, or a truncated response.
	ErrRefused = errors.New("the node refused")
	// ErrExhausted means that the cluster has no memory or no slot for another rank. It wraps ErrRefused.
	ErrExhausted = fmt.Errorf("%w: the rank does not fit", ErrRefused)
)

// A call passes through these functions:
//
//	spreader.query        spread.go     with Options.Spread, a query tries ready members first (members.go, balance.go)
//	do                    client.go     tries each given address at most once
//	attemptInCluster      identity.go   names the chosen cluster
//	attemptUnlessFrozen   health.go     ends the attempt if the node is frozen
//	attempt               query.go      chooses a query's encoding: hashes or tokens, packed or JSON (encoding.go)
//	once                  client.go     records what the response says about the node, and decodes it
//	send                  send.go       uses Options.Handler, a direct connection or net/http

// Client calls the nodes of one cluster. It is safe for concurrent use: each field is either immutable after
// construction or synchronizes itself.
type Client struct {
	features sync.Map // the features that RequireFeature has confirmed

	bases   []string      // base URL of each node
	at      atomic.Uint32 // index in bases of the node in use
	pools   []*pool       // parallel to bases
	timeout time.Duration // of one attempt; 0 = none
	token   func() string // nil = none
	role    string        // see Options.Role
	handler http.Handler  // see Options.Handler

	uncounted bool // see Options.Uncounted

	checking atomic.Bool // an isolation check is running or has just run; see avoidIsolated
	packing  []packing   // parallel to bases
	tables   rankTables  // cache of QueryRanks
	identity identity
	retries  retryBudget // of queries, also of those that go to members
	spreader *spreader   // nil without Options.Spread

	hashBlocks func(Query, int) []uint64 // see Options.HashBlocks
	hashOffers []hashOffers              // parallel to bases
}

// defaultPort is a node's default HTTP port.
const defaultPort = "8090"

// NewWithOptions returns a client for comma-separated node addresses, such as
// "n1,n2:8091,https://n3". An address without a scheme defaults to port 8090, and to HTTP unless
// opts.TLS is set.
func NewWithOptions(server string, opts Options) (*Client, error) {
	scheme := "http://"
	if opts.TLS != nil {
		scheme = "https://"
		opts.TLS = opts.TLS.Clone()
	}
	var bases []string
	for _, s := range strings.Split(server, ",") {
		s = strings.TrimSpace(s)
		plain := !strings.Contains(s, "://")
		if plain {
			s = scheme + s
		}
		u, err := url.Parse(s)
		isHTTP := err == nil && (u.Scheme == "http" || u.Scheme == "https")
		if !isHTTP || u.Host == "" {
			return nil, fmt.Errorf("server address %q is not a URL like http://127.0.0.1:8090", s)
		}
		if plain && u.Port() == "" {
			u.Host = strings.TrimSuffix(u.Host, ":") + ":" + defaultPort
		}
		bases = append(bases, strings.TrimRight(u.String(), "/"))
	}
	opts.RootCAs = sharedRoots(opts)
	proxy := http.DefaultTransport.(*http.Transport).Proxy
	c := newClient(bases, opts, proxy)
	if opts.Spread {
		c.spreader = newSpreader(c, opts, proxy)
	}
	return c, nil
}

// proxyFunc is http.Transport.Proxy; nil = no proxy.
type proxyFunc func(*http.Request) (*url.URL, error)

// newClient returns a client that uses only the given base URLs.
func newClient(bases []string, opts Options, proxy proxyFunc) *Client {
	c := &Client{
		bases:   bases,
		timeout: opts.Timeout,
		token:   opts.Token,
		role:    opts.Role,
		handler: opts.Handler,
		packing: make([]packing, len(bases)),

		uncounted:  opts.Uncounted,
		hashBlocks: opts.HashBlocks,
		hashOffers: make([]hashOffers, len(bases)),
	}
	for _, base := range bases {
		c.pools = append(c.pools, newPool(base, opts, proxy))
	}
	c.identity.init(bases, cmp.Or(opts.Logger, slog.Default()))
	return c
}

// Base returns the URL of the node in use.
func (c *Client) Base() string { return c.bases[c.at.Load()] }

// Close releases idle connections. The client remains usable.
func (c *Client) Close() {
	if c.spreader != nil {
		c.spreader.closeIdle()
	}
	for _, p := range c.pools {
		p.closeIdle()
	}
}

// Get fetches path with query parameters; empty values are left out.
func (c *Client) Get(ctx context.Context, path string, query url.Values, out any) error {
	q := url.Values{}
	for k, vs := range query {
		for _, v := range vs {
			if v != "" {
				q.Add(k, v)
			}
		}
	}
	if len(q) > 0 {
		path += "?" + q.Encode()
	}
	return c.do(ctx, call{method: http.MethodGet, path: path}, out)
}

// Post sends body as JSON.
func (c *Client) Post(ctx context.Context, path string, body, out any) error {
	return c.PostAccept(ctx, path, "application/json", body, out)
}

// PostAccept is like Post, but requests a response of the media type accept; out is then usually a *[]byte.
// A json.RawMessage body is sent unchanged.
func (c *Client) PostAccept(ctx context.Context, path, accept string, body, out any) error {
	raw, ready := body.(json.RawMessage)
	if !ready {
		var err error
		if raw, err = json.Marshal(body); err != nil {
			return err
		}
	}
	return c.do(ctx, call{method: http.MethodPost, path: path, accept: accept, body: raw}, out)
}

// Delete sends a DELETE request.
func (c *Client) Delete(ctx context.Context, path string, out any) error {
	return c.do(ctx, call{method: http.MethodDelete, path: path}, out)
}

// call is one request, which may be sent to several nodes.
type call struct {
	method, path, accept string
	body                 []byte
	prompt               []byte // follows body; it is the caller's memory
	contentType          string // "" = JSON
	query                *Query // replaces body
	uncounted            *bool  // of the query, and shared by all its attempts
	blockSize            int    // at which the client has hashed the query's tokens; 0 = it has not
	header               http.Header
	cluster              []string // api.ClusterHeader; nil = none
	previous             error    // of the query's previous attempt; nil = none
	// readOnly calls are also retried after a 5xx status or a truncated response.
	readOnly bool
	// background calls are limited only by their context, because the client's timeout is chosen for queries.
	background bool
}

// response is a destination for a call that also needs the status or headers. It accepts status 304.
type response struct {
	status int
	header http.Header
	body   []byte
}

// errTruncated marks a response that ended early. The node may have executed the request.
var errTruncated = errors.New("truncated response")

func (r call) retriable(err error) bool {
	if errors.Is(err, ErrNoServer) {
		return true
	}
	if !r.readOnly {
		return false
	}
	var status *Error
	return errors.Is(err, errTruncated) || (errors.As(err, &status) && status.Status >= 500)
}

// do tries each node at most once, starting with the one in use. out may be nil, a *[]byte for the raw body,
// a *response, or any destination for json.Unmarshal.
func (c *Client) do(ctx context.Context, r call, out any) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	var failed []error
	first := c.at.Load()
	n := uint32(len(c.bases))
	for i := range n {
		at := (first + i) % n
		err := c.attemptInCluster(ctx, at, r, out)
		if r.query != nil {
			c.retries.record(r.previous, err)
			r.previous = err
		}
		if err != nil && ctx.Err() != nil {
			if errors.Is(ctx.Err(), context.DeadlineExceeded) { // a stalled node must not use up the next deadline too
				c.at.CompareAndSwap(at, (at+1)%n)
			}
			return ctx.Err()
		}
		if !r.retriable(err) {
			if refusal, ok := errors.AsType[*Error](err); ok {
				refusal.adviseRole(c.role)
				// During an upgrade or a rotation, another node may already know the token. Behind a Service,
				// only a new connection reaches one.
				if refusal.Status == http.StatusUnauthorized {
					c.pools[at].failed(ctx)
					c.at.CompareAndSwap(at, (at+1)%n)
				}
			}
			return err
		}
		failed = append(failed, err)
		c.at.CompareAndSwap(at, (at+1)%n)
		if r.query != nil && !c.retries.allows(err) {
			break
		}
	}
	return errors.Join(failed...)
}

// once makes one request, and records what the response says about the node.
func (c *Client) once(ctx context.Context, at uint32, r call, out any) error {
	res, err := c.send(ctx, at, &r)
	if r.query != nil && mayHaveServed(ctx, res, err) {
		*r.uncounted = true
	}
	if res.header != nil {
		c.identity.observe(at, res.header.Get(api.ClusterHeader))
		c.avoidIsolated(at, res.header)
		if c.spreader != nil {
			c.spreader.writes.observe(r.path, res)
		}
		if r.query != nil && res.status < http.StatusInternalServerError { // a busy node refuses before it makes its offer
			c.packing[at].observe(res.header)
		}
	}
	if err == nil && r.query != nil && c.hashBlocks != nil {
		err = c.hashOffers[at].observe(&r, res)
	}
	if err != nil {
		return err
	}
	return deliver(c.bases[at], r.path, res, out)
}

// mayHaveServed reports whether a node may have counted an attempt. The doubtful cases count as served, because a
// prompt that is counted twice looks evicted. A gateway's 504 is a timeout too.
func mayHaveServed(ctx context.Context, res response, err error) bool {
	if err != nil && (timedOut(err) || ctx.Err() != nil) {
		return true
	}
	return res.status == http.StatusOK || res.status == http.StatusGatewayTimeout
}

// deliver stores a response in out, or returns the error that it stands for.
func deliver(base, path string, res response, out any) error {
	if res.header.Get(startingHeader) != "" {
		s := &Starting{Base: base, Body: res.body}
		_ = json.Unmarshal(res.body, s) // fields that cannot be decoded stay empty
		return s
	}
	if whole, ok := out.(*response); ok && (res.status/100 == 2 || res.status == http.StatusNotModified) {
		*whole = res
		return nil
	}
	if res.status/100 != 2 {
		u, _ := url.Parse(base + path) // the request was sent there
		refusal := statusError(res.status, res.body, u)
		refusal.cluster = res.header.Get(api.ClusterHeader)
		if res.header.Get(api.OverloadedHeader) != "" {
			refusal.kind = ErrOverloaded
		}
		if res.header.Get(api.ExhaustedHeader) != "" {
			refusal.kind = ErrExhausted
		}
		return refusal
	}
	switch out := out.(type) {
	case nil:
		return nil
	case *[]byte:
		*out = res.body
		return nil
	}
	route, _, _ := strings.Cut(path, "?")
	return decode(route, res.body, out)
}

func decode(path string, body []byte, out any) error {
	if err := json.Unmarshal(body, out); err != nil {
		return fmt.Errorf("the answer of %s is not the JSON that was expected: %w", path, err)
	}
	return nil
}

var errSilent = errors.New("what listens there is stuck or is no node, or nothing gets through")

// noServer wraps a transport error in ErrNoServer, and adds its likely cause or remedy.
func noServer(base string, err error, timeout time.Duration) error {
	var late net.Error
	var untrusted *tls.CertificateVerificationError
	switch {
	case errors.As(err, &untrusted):
		return fmt.Errorf("%w at %s: %w (trust its issuer with --ca-file, and use a name that the certificate lists)", ErrNoServer, base, err)
	case errors.As(err, &late) && late.Timeout():
		return fmt.Errorf("%w at %s within %v: %w", ErrNoServer, base, timeout, errSilent)
	case errors.Is(err, syscall.ECONNREFUSED):
		return fmt.Errorf("%w at %s: %w (use another member, or start one with: kvcluster serve)", ErrNoServer, base, err)
	}
	return fmt.Errorf("%w at %s: %w (is that the HTTP address of a node?)", ErrNoServer, base, err)
}

// startingHeader marks the responses of a node that is still starting. They name no cluster.
const startingHeader = "X-Kvcluster-Starting"

// Starting is the error for any request to a node that is still starting. It wraps ErrNoServer.
type Starting struct {
	Base string `json:"-"`
	api.Starting
	Body []byte `json:"-"` // as the node sent it
}

// Waits describes what the node is waiting for, for how long, and which members it cannot reach.
func (s *Starting) Waits() string {
	text := fmt.Sprintf("node %s has been starting for %v and waits for: %s", s.Node, time.Duration(s.WaitingSeconds)*time.Second, s.WaitingFor)
	if len(s.Unreachable) > 0 {
		text += "; not reached: " + strings.Join(s.Unreachable, ", ")
	}
	return text
}

func (s *Starting) Error() string {
	return fmt.Sprintf("no node serves yet at %s: %s", s.Base, s.Waits())
}

// Unwrap returns ErrNoServer.
func (s *Starting) Unwrap() error { return ErrNoServer }

func statusError(code int, body []byte, at *url.URL) *Error {
	var e struct {
		Error string `json:"error"`
	}
	text := strings.TrimSpace(string(body))
	if json.Unmarshal(body, &e) == nil && e.Error != "" {
		text = e.Error
	}
	if text == "" {
		text = fmt.Sprintf("%s at %s: is that the HTTP address of a node?", http.StatusText(code), at)
	}
	if strings.Contains(text, "HTTP request to an HTTPS server") { // written by net/http
		text = at.Host + " serves only HTTPS; use https://" + at.Host
	}
	kind := ErrRefused
	switch code {
	case http.StatusNotFound:
		kind = ErrNotFound
	case http.StatusBadRequest, http.StatusUnprocessableEntity:
		kind = ErrBadRequest
	}
	return &Error{Status: code, Text: PrintableLines(text), kind: kind}
}

// Error is a response with an error status.
type Error struct {
	Status int
	Text   string

	kind    error
	cluster string // its api.ClusterHeader
}

// adviseRole keeps a user from following the node's advice up the roles, one refusal at a time.
func (e *Error) adviseRole(role string) {
	const advice = "kvcluster token "
	if role != "" && strings.Contains(e.Text, advice) && !strings.Contains(e.Text, advice+role) {
		e.Text += ". For all its calls, this program needs `" + advice + role + "`"
	}
}

// Error returns the node's error text and the HTTP status.
func (e *Error) Error() string { return fmt.Sprintf("%s (HTTP %d)", e.Text, e.Status) }

// Unwrap returns ErrNotFound, ErrBadRequest, ErrOverloaded, ErrExhausted or ErrRefused.
func (e *Error) Unwrap() error { return e.kind }
