package server

import (
	"net/http"

	"github.com/kvcluster/kvcluster/router/auth"
)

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
