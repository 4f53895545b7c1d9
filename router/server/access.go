package server

import (
	"crypto/tls"
	"fmt"
	"net/http"

	"github.com/kvcluster/kvcluster/router/auth"
)

// Access protects the HTTP API. The zero value serves plain HTTP to every client.
type Access struct {
	// Closure, once closed, admits only local callers without a token. nil leaves that to the sets below.
	Closure *Closure
	// AnonymousAPIs exempts anonymousOperations from Closure.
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
	// PeerToken and PeerTLS are used for requests to Config.Peers.
	PeerToken string
	PeerTLS   *tls.Config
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
	return d.scrape || d.anonymous && a.AnonymousAPIs || auth.Remote(r) == ""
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
	if a.Closure.IsClosed() || !a.admitsWhenOpen(who, d) {
		return a.refusal(r, who, d)
	}
	if a.Closure != nil {
		a.Closure.notePending(pendingCaller{auth.Address(r), d.role}, d.route)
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
		needs += ", because " + auth.Remote(r)
	}
	text := fmt.Sprintf("%s; %s. Send it as `Authorization: Bearer TOKEN`, or with --token-file", needs, remedy)
	return &apiError{status: http.StatusUnauthorized, text: text}
}
