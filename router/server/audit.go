package server

import (
	"github.com/kvcluster/kvcluster/router/auth"
	"github.com/kvcluster/kvcluster/router/server/internal/query"
)

// audit logs a call that may change workers or the cluster. It omits headers, the query string and cache salts,
// which may be secret.
func (c *call) audit(need auth.Role) {
	args := []any{"method", c.r.Method, "route", c.route.path, "remote", c.r.RemoteAddr, "caller", c.caller.String(), "status", c.code}
	if c.member != "" {
		force, _ := queryBool(c.r.URL.Query(), "force") // the handler reports an invalid value
		args = append(args, "member", c.member[:min(len(c.member), query.MaxName)], "force", force)
	}
	if c.req != nil && c.code/100 != 4 { // a rejected body changed nothing, and its URL may hold credentials
		args = c.req.AppendWorker(args)
	}
	if need == auth.Admin {
		c.router.log.Info("admin call", args...)
	} else {
		c.router.log.Info("worker call", args...)
	}
}
