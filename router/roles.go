package router

import (
	"net/http"

	"github.com/kvcluster/kvcluster/router/internal/ui"
)

// role is a level of access. Each role includes the lower ones.
type role uint8

const (
	rolePublic role = iota
	roleQuery
	roleReport
	roleRegister
	roleAdmin
)

func (r role) String() string {
	return [...]string{"public", "query", "report", "register", "admin"}[r]
}

type operation struct{ method, path string }

// roles lists every operation. docs/security.md has the same table, and a test compares them.
var roles = map[operation]role{
	{"GET", "/health"}: rolePublic,
	{"GET", "/ready"}:  rolePublic,
	{"GET", ui.Path}:   rolePublic, // static files; the page asks for a token

	{"POST", "/query"}:         roleQuery,
	{"POST", "/query_by_hash"}: roleQuery,
	{"GET", "/explain"}:        roleQuery,
	{"POST", "/explain"}:       roleQuery,
	{"GET", "/workers"}:        roleQuery,
	{"GET", "/services"}:       roleQuery,
	{"GET", "/global_view"}:    roleQuery,
	{"GET", "/dump"}:           roleQuery,
	{"GET", "/peers"}:          roleQuery,
	{"GET", "/status"}:         roleQuery,
	{"GET", "/routing"}:        roleQuery,
	{"GET", "/members"}:        roleQuery,
	{"GET", "/shards"}:         roleQuery,
	{"GET", "/replicas"}:       roleQuery,
	{"GET", "/metrics"}:        roleQuery,

	{"POST", "/routing/report"}: roleReport, // a reader must not be able to forge problems

	{"POST", "/register"}:        roleRegister,
	{"POST", "/unregister"}:      roleRegister,
	{"POST", "/drain"}:           roleRegister,
	{"POST", "/undrain"}:         roleRegister,
	{"POST", "/register_peer"}:   roleRegister,
	{"POST", "/deregister_peer"}: roleRegister,

	{"DELETE", "/members/{name}"}:     roleAdmin,
	{"POST", "/members/{name}/leave"}: roleAdmin,
	{"POST", "/replicas"}:             roleAdmin,
	{"POST", "/snapshot"}:             roleAdmin,
	{"POST", "/reopen_logs"}:          roleAdmin,
	{"POST", "/test/pause_listener"}:  roleAdmin,
	{"POST", "/test/resume_listener"}: roleAdmin,
}

// roleOf returns the role that an operation requires. An unlisted one requires admin.
func roleOf(method, path string) role {
	if method == http.MethodHead {
		method = http.MethodGet
	}
	if r, ok := roles[operation{method, path}]; ok {
		return r
	}
	return roleAdmin
}
