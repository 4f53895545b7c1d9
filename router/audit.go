package router

// audit logs a call that may change workers or the cluster. It omits headers, the query string and cache salts,
// which may be secret.
func (c *call) audit(who caller, need role) {
	args := []any{"method", c.r.Method, "route", c.route.path, "remote", c.r.RemoteAddr, "caller", who.String(), "status", c.code}
	if c.member != "" {
		force, _ := queryBool(c.r.URL.Query(), "force") // the handler reports an invalid value
		args = append(args, "member", c.member[:min(len(c.member), maxName)], "force", force)
	}
	if c.req != nil && c.code/100 != 4 { // a rejected body changed nothing, and its URL may hold credentials
		args = c.req.appendWorker(args)
	}
	if need == roleAdmin {
		c.router.log.Info("admin call", args...)
	} else {
		c.router.log.Info("worker call", args...)
	}
}

// appendWorker appends the fields that decide where requests go, as log attributes.
func (q *request) appendWorker(args []any) []any {
	for _, f := range []struct{ key, text string }{
		{"instance", q.instance}, {"model", q.model()}, {"group", q.routingGroup}, {"tenant", q.tenant},
		{"endpoint", q.endpoint}, {"replay_endpoint", q.replay}, {"serving_url", q.servingURL}, {"by", q.by},
	} {
		if f.text != "" {
			args = append(args, f.key, f.text[:min(len(f.text), maxName)])
		}
	}
	if q.has(fRank) {
		args = append(args, "rank", q.rank)
	}
	return args
}
