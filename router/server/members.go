package server

import (
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"

	"github.com/kvcluster/kvcluster/router/api"
)

// members serves GET /members.
func (c *call) members() error { return c.respond(http.StatusOK, c.router.describeMembers()) }

func (r *Router) describeMembers() []api.Member {
	members := listOrEmpty(r.cluster.Members())
	for i := range members {
		members[i].Weight = fourDigits(members[i].Weight)
	}
	return members
}

// shards serves GET /shards.
func (c *call) shards() error {
	return c.respond(http.StatusOK, c.router.cluster.Shards(c.r.Context()))
}

// leaveMember serves POST /members/{name}/leave. It responds with 202 before the member has left.
func (c *call) leaveMember() error {
	if err := c.router.cluster.Leave(c.r.Context(), c.member); err != nil {
		return err
	}
	c.json(http.StatusAccepted, []byte(`{"status":"leaving"}`))
	return nil
}

// removeMember serves DELETE /members/{name}. A live member requires ?force=true.
func (c *call) removeMember() error {
	params, err := c.params()
	if err != nil {
		return err
	}
	force, err := queryBool(params, "force")
	if err != nil {
		return err
	}
	if err := c.router.cluster.Remove(c.r.Context(), c.member, force); err != nil {
		return err
	}
	return c.ok(http.StatusOK)
}

// snapshot serves POST /snapshot.
func (c *call) snapshot() error {
	res, err := c.router.cluster.Snapshot(c.r.Context())
	if err != nil {
		return err
	}
	// The snapshot may have outlasted the write deadline.
	_ = http.NewResponseController(c.w).SetWriteDeadline(time.Now().Add(c.router.cfg.WriteTimeout))
	res.Seconds = fourDigits(res.Seconds)
	return c.respond(http.StatusOK, res)
}

// params returns the query parameters, or 400 if one cannot be decoded. URL.Query would silently drop such a
// parameter, and with it a salt or a filter.
func (c *call) params() (url.Values, error) {
	v, err := url.ParseQuery(c.r.URL.RawQuery)
	if err != nil {
		return nil, &apiError{status: http.StatusBadRequest, text: "query parameters: " + err.Error() + " (write % as %25 and ; as %3B)"}
	}
	return v, nil
}

// queryBool reads a query parameter: absent is false, empty is true.
func queryBool(v url.Values, name string) (bool, error) {
	if !v.Has(name) {
		return false, nil
	}
	if v.Get(name) == "" {
		return true, nil
	}
	b, err := strconv.ParseBool(v.Get(name))
	if err != nil {
		return false, &apiError{
			status: http.StatusBadRequest,
			text:   "query parameter " + name + ": want true or false, not " + strconv.Quote(v.Get(name)),
			field:  name,
		}
	}
	return b, nil
}

// memberRoute finds the routes with a member's name in their path.
func (r *Router) memberRoute(path string) (rt *route, member string) {
	rest, ok := strings.CutPrefix(path, "/members/")
	if !ok {
		return nil, ""
	}
	template := "/members/{name}"
	if name, ok := strings.CutSuffix(rest, "/leave"); ok {
		rest = name
		template = "/members/{name}/leave"
	}
	if rest == "" || strings.Contains(rest, "/") {
		return nil, ""
	}
	return r.routes[template], rest
}

// replicas serves GET /replicas.
func (c *call) replicas() error {
	return c.respond(http.StatusOK, api.Replicas{Replicas: c.router.cluster.Replicas()})
}

// setReplicas serves POST /replicas?count=N.
func (c *call) setReplicas() error {
	params, err := c.params()
	if err != nil {
		return err
	}
	n, err := strconv.Atoi(params.Get("count"))
	if err != nil {
		return &apiError{
			status: http.StatusBadRequest,
			text:   "query parameter count: want a whole number, not " + strconv.Quote(params.Get("count")),
			field:  "count",
		}
	}
	if err := c.router.cluster.SetReplicas(c.r.Context(), n); err != nil {
		return err
	}
	return c.respond(http.StatusOK, api.Replicas{Replicas: n})
}
