package server

// dashboard serves GET /ui and its assets.
func (c *call) dashboard() error {
	c.code = serveDashboard(c.w, c.r)
	return nil
}

// activityTotals is called once per step.
func (r *Router) activityTotals() (t activityTotals) {
	t.Events, t.Lag = r.cluster.IngestTotals()
	t.Queries = r.metrics.Latency("/query", "/query_by_hash")
	r.stepMatches()
	t.Matches = r.matches.Sum()
	return t
}
