package client

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"log/slog"
	"net/http"
	"sync"
	"time"
)

// Options configures NewWithOptions.
type Options struct {
	// Timeout limits each attempt on one node; zero means no limit.
	Timeout time.Duration
	// Token returns the bearer token. It is called for every request, so the token can rotate.
	Token func() string
	// Role, if set, is the role that the program needs for all its calls. A refusal of the token then names it.
	Role string
	// TLS configures HTTPS. If it is set, an address without a scheme defaults to HTTPS.
	TLS *tls.Config
	// RootCAs replaces TLS.RootCAs, so that renewed certificates are followed. It is called at most once a second,
	// and never concurrently. A nil result keeps the previous roots. It needs TLS.
	RootCAs func() *x509.CertPool
	// Transport, if set, replaces the client's own connections, and with them TLS and RootCAs.
	Transport http.RoundTripper
	// Handler, if set, is the API of a node in this process. It is called on the caller's goroutine instead of the
	// addresses, and only the context limits it.
	Handler http.Handler
	// Spread divides Query and QueryRanks by weight over the cluster's nearest ready nodes, and over the others while
	// those are busy or fail. Within those shares, a query goes to a node that holds its blocks, if it has Hashes or
	// HashBlocks is set. The client learns the nodes from the given addresses, which serve all other calls, and
	// also the queries if no node can be reached and verified. A node's certificate must name its advertised address
	// or one of the given hosts. Queries still see the client's own Register and Unregister calls.
	Spread bool
	// Zone is the client's zone, as in the nodes' --zone. Spread then counts the nodes of other zones as far.
	Zone string
	// HashBlocks, if set, lets a query send the hashes of its Tokens while the node does not need those. In blocks of
	// 16 tokens, that is an eighth of the bytes. Set it to prompthash.Blocks.
	HashBlocks func(q Query, blockSize int) []uint64
	// Uncounted is Query.Uncounted for all calls, also those of Post. A load generator sets it.
	Uncounted bool
	// MemberToken, if set, replaces Token at the nodes that Spread has learned. "" sends none.
	MemberToken func() string
	// Logger receives warnings of addresses that belong to another cluster, or that Spread cannot use; nil = slog.Default().
	Logger *slog.Logger
}

// New is NewWithOptions with only a timeout.
func New(server string, timeout time.Duration) (*Client, error) {
	return NewWithOptions(server, Options{Timeout: timeout})
}

// sharedRoots lets all transports of a client call Options.RootCAs, within its contract. The function returns the
// latest result that was not nil. It is nil if the option does not apply.
func sharedRoots(opts Options) func() *x509.CertPool {
	if opts.TLS == nil || opts.RootCAs == nil {
		return nil
	}
	var mu sync.Mutex
	var polled time.Time
	var pool *x509.CertPool
	return func() *x509.CertPool {
		mu.Lock()
		defer mu.Unlock()
		if time.Since(polled) >= checkEvery {
			polled = time.Now()
			pool = cmp.Or(opts.RootCAs(), pool)
		}
		return pool
	}
}
