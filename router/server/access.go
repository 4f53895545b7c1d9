package server

import (
	"crypto/sha256"
	"crypto/subtle"
	"crypto/tls"
	"crypto/x509"
	"encoding/hex"
	"fmt"
	"net/http"
	"strings"
	"sync/atomic"

	"github.com/kvcluster/kvcluster/router/auth"
)

// Access protects the HTTP API. The zero value serves plain HTTP to every client.
type Access struct {
	// Closed admits only local callers without a token. Otherwise the sets below decide alone (--insecure).
	Closed bool
	// AnonymousAPIs exempts anonymousOperations from Closed.
	AnonymousAPIs bool
	// Derived holds the tokens that the cluster's keys yield, and Own those of a router in this process, which have
	// the role route. Neither makes a route require a token.
	Derived *DerivedTokens
	Own     *TokenSet
	// Query, Register and Admin hold the bearer tokens of each role. A token also grants the
	// roles before its own. A role's routes require a token if it, or a role before it, has a set.
	Query, Register, Admin *TokenSet
	// Report holds the tokens of routers, a role between Query and Register. Register also protects its route.
	Report *TokenSet
	// Route holds the tokens that may set serving URLs, a role between Register and Admin.
	Route *TokenSet
	// TLS, if set, makes the API HTTPS only.
	TLS *tls.Config
	// Engines, if set, limits the addresses that a registration may name.
	Engines *AllowList
	// PeerToken and PeerRoots, if set, are used for requests to Config.Peers.
	PeerToken func() string
	PeerRoots func() *x509.CertPool
	// Files, if set, has the files behind the fields above. Their faults appear in the status and the metrics.
	Files *auth.Files
}

// protects reports whether a token file makes every caller need a token for a role.
func (a *Access) protects(r auth.Role) bool {
	switch {
	case a.Query != nil:
		return r >= auth.Query
	case a.Report != nil, a.Register != nil:
		return r >= auth.Report
	case a.Route != nil:
		return r >= auth.Route
	}
	return a.Admin != nil && r >= auth.Admin
}

// admitsWhenClosed reports whether a closed node meets a demand.
func (a *Access) admitsWhenClosed(r *http.Request, who caller, d demand) bool {
	switch {
	case who.role >= d.role:
		return true
	case a.protects(d.role):
		return false
	}
	return d.scrape || d.anonymous && a.AnonymousAPIs || whyTokenIsNeeded(r, d.role) == ""
}

// whyTokenIsNeeded returns "" if a caller has a role by its origin: any local one may query, and only root and the
// node's own user may do more.
func whyTokenIsNeeded(r *http.Request, role auth.Role) string {
	if role <= auth.Query {
		return auth.Remote(r)
	}
	return auth.Unprivileged(r)
}

// admitsWhenOpen reports whether the token files alone meet a demand. Without a file for the role route, it is
// part of register.
func (a *Access) admitsWhenOpen(who caller, d demand) bool {
	need := d.role
	if need == auth.Route && a.Route == nil {
		need = auth.Register
	}
	return who.role >= need || !a.protects(need)
}

var crossOrigin http.CrossOriginProtection

// check returns the refusal of a demand, or nil.
func (a *Access) check(r *http.Request, who caller, d demand) *apiError {
	// Queries change nothing, and a browser hides their responses from other origins.
	if d.role >= auth.Report && crossOrigin.Check(r) != nil {
		return &apiError{
			status: http.StatusForbidden,
			text:   "cross-origin browser requests may not change the cluster; use the kvcluster command or another HTTP client",
		}
	}
	if a.admitsWhenClosed(r, who, d) {
		return nil
	}
	if a.Closed || !a.admitsWhenOpen(who, d) {
		return a.refusal(r, who, d)
	}
	return nil
}

// refusal names the role that a demand needs, and how to get its token.
func (a *Access) refusal(r *http.Request, who caller, d demand) *apiError {
	remedy := fmt.Sprintf("`kvcluster token %s --key-file FILE` prints one from this node's key", d.role)
	if a.Derived == nil {
		remedy = fmt.Sprintf("take one from this node's --%s-token-file, or give the node a --key-file and run `kvcluster token %[1]s`", d.role)
	}
	needs := fmt.Sprintf("%s requires a token with the %s role", d.what, d.role)
	switch {
	case who.role > auth.Public:
		text := fmt.Sprintf("the token has the %s role, but %s requires %s; %s", who.role, d.what, d.role, remedy)
		return &apiError{status: http.StatusForbidden, text: text}
	case who.sentToken:
		return &apiError{status: http.StatusUnauthorized, text: fmt.Sprintf("unknown bearer token, and %s; %s", needs, remedy)}
	case !a.protects(d.role):
		needs += ", because " + whyTokenIsNeeded(r, d.role)
		if auth.Remote(r) == "" {
			remedy = "use sudo, or get a token: " + remedy
		}
	}
	text := fmt.Sprintf("%s; %s. Send it as `Authorization: Bearer TOKEN`, or with --token-file", needs, remedy)
	return &apiError{status: http.StatusUnauthorized, text: text}
}

type operation struct{ method, path string }

// roles lists every operation. docs/security.md has the same table, and a test compares them.
var roles = map[operation]auth.Role{
	{"GET", "/health"}:     auth.Public,
	{"GET", "/ready"}:      auth.Public,
	{"GET", dashboardPath}: auth.Public, // static files; the page asks for a token

	{"POST", "/query"}:         auth.Query,
	{"POST", "/query_by_hash"}: auth.Query,
	{"GET", "/explain"}:        auth.Query,
	{"POST", "/explain"}:       auth.Query,
	{"POST", "/explore"}:       auth.Query,
	{"GET", "/workers"}:        auth.Query,
	{"GET", "/services"}:       auth.Query,
	{"GET", "/global_view"}:    auth.Query,
	{"GET", "/dump"}:           auth.Query,
	{"GET", "/peers"}:          auth.Query,
	{"GET", "/status"}:         auth.Query,
	{"GET", "/misses"}:         auth.Query,
	{"GET", "/routing"}:        auth.Query,
	{"GET", "/members"}:        auth.Query,
	{"GET", "/shards"}:         auth.Query,
	{"GET", "/replicas"}:       auth.Query,
	{"GET", "/metrics"}:        auth.Query,

	{"POST", "/routing/report"}: auth.Report, // a reader must not be able to forge problems

	{"POST", "/register"}:        auth.Register,
	{"POST", "/unregister"}:      auth.Register,
	{"POST", "/drain"}:           auth.Register,
	{"POST", "/undrain"}:         auth.Register,
	{"POST", "/register_peer"}:   auth.Register,
	{"POST", "/deregister_peer"}: auth.Register,

	{"DELETE", "/members/{name}"}:     auth.Admin,
	{"POST", "/members/{name}/leave"}: auth.Admin,
	{"POST", "/replicas"}:             auth.Admin,
	{"POST", "/snapshot"}:             auth.Admin,
	{"POST", "/reopen_logs"}:          auth.Admin,
	{"POST", "/test/pause_listener"}:  auth.Admin,
	{"POST", "/test/resume_listener"}: auth.Admin,
}

// anonymousOperations are the APIs of Dynamo's indexer and Mooncake's conductor, whose clients cannot send a token.
var anonymousOperations = map[operation]bool{
	{"POST", "/query"}:                true,
	{"POST", "/query_by_hash"}:        true,
	{"GET", "/workers"}:               true,
	{"GET", "/services"}:              true,
	{"GET", "/global_view"}:           true,
	{"GET", "/dump"}:                  true,
	{"GET", "/peers"}:                 true,
	{"POST", "/register"}:             true,
	{"POST", "/unregister"}:           true,
	{"POST", "/register_peer"}:        true,
	{"POST", "/deregister_peer"}:      true,
	{"POST", "/reopen_logs"}:          true,
	{"POST", "/test/pause_listener"}:  true,
	{"POST", "/test/resume_listener"}: true,
}

// demand is what a request, or a part of one, requires of its caller.
type demand struct {
	role  auth.Role
	route string // for logs, so it never comes from the client
	what  string // the subject of a refusal
	// anonymous is set for anonymousOperations, and scrape for /metrics, which has no hashes, salts or endpoints.
	anonymous, scrape bool
}

// demandOf returns the demand of an operation.
func demandOf(method, path string) demand {
	if method == http.MethodHead {
		method = http.MethodGet
	}
	op := operation{method, path}
	return demand{
		role:      roleOf(method, path),
		route:     path,
		what:      "this route",
		anonymous: anonymousOperations[op],
		scrape:    op == operation{"GET", "/metrics"},
	}
}

// roleOf returns the role that an operation requires. An unlisted one requires admin.
func roleOf(method, path string) auth.Role {
	if method == http.MethodHead {
		method = http.MethodGet
	}
	if r, ok := roles[operation{method, path}]; ok {
		return r
	}
	return auth.Admin
}

// TokenSet is a set of bearer tokens that can be replaced while requests are served.
// The zero value accepts no token.
type TokenSet struct{ digests atomic.Pointer[[]tokenDigest] }

// tokenDigest has a fixed size, so a comparison does not reveal a token's length.
type tokenDigest [sha256.Size]byte

// Replace makes tokens the only valid ones.
func (s *TokenSet) Replace(tokens []string) {
	var digests []tokenDigest
	for _, t := range tokens {
		digests = append(digests, sha256.Sum256([]byte(t)))
	}
	s.digests.Store(&digests)
}

func (s *TokenSet) contains(d *tokenDigest) bool {
	if s == nil {
		return false
	}
	found := 0
	if digests := s.digests.Load(); digests != nil {
		for i := range *digests {
			found |= subtle.ConstantTimeCompare((*digests)[i][:], d[:])
		}
	}
	return found == 1
}

// DerivedTokens are the tokens that a list of keys yields. The zero value has none.
type DerivedTokens struct {
	byRole [auth.Admin + 1]TokenSet
	first  atomic.Value // a string: the query token of the first key
}

// digestKey returns a secret that all nodes with the same first key have, also after a restart.
func (d *DerivedTokens) digestKey() string {
	key, _ := d.first.Load().(string)
	return key
}

// Replace makes the tokens of these keys the only valid ones.
func (d *DerivedTokens) Replace(keys [][]byte) {
	if len(keys) > 0 {
		d.first.Store(auth.Token(keys[0], auth.Query))
	}
	for role := auth.Query; role <= auth.Admin; role++ {
		var tokens []string
		for _, key := range keys {
			tokens = append(tokens, auth.Token(key, role))
		}
		d.byRole[role].Replace(tokens)
	}
}

// caller is the sender of a request. Without a valid token, its role is public.
type caller struct {
	role        auth.Role
	sentToken   bool
	fingerprint [4]byte
}

// String identifies the token in logs without disclosing it.
func (c caller) String() string {
	if c.role == auth.Public {
		return "anonymous"
	}
	return c.role.String() + ":" + hex.EncodeToString(c.fingerprint[:])
}

// identify returns the highest role that a request's token has.
func (a *Access) identify(r *http.Request) caller {
	scheme, token, _ := strings.Cut(r.Header.Get("Authorization"), " ")
	token = strings.TrimSpace(token)
	if token == "" || !strings.EqualFold(scheme, "Bearer") {
		return caller{}
	}
	digest := tokenDigest(sha256.Sum256([]byte(token)))
	who := caller{sentToken: true, fingerprint: [4]byte(digest[:4])}
	for i, set := range [...]*TokenSet{a.Query, a.Report, a.Register, a.Route, a.Admin} {
		role := auth.Query + auth.Role(i)
		derived := a.Derived != nil && a.Derived.byRole[role].contains(&digest)
		own := role == auth.Route && a.Own.contains(&digest)
		if set.contains(&digest) || derived || own {
			who.role = role
		}
	}
	return who
}
