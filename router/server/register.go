package server

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/auth"
	"github.com/kvcluster/kvcluster/router/server/internal/query"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// register serves POST /register in all dialects. It validates in the same order as Dynamo: the body's shape,
// the endpoints, then conflicts with existing registrations.
func (c *call) register() error {
	q, err := c.parse(query.RegisterBody, true)
	if err != nil {
		return err
	}
	c.warnIgnoredFields(query.RegisterBody)
	reg, err := q.Registration()
	if err != nil {
		return err
	}
	c.warnHiddenCharacters(&reg)
	switch {
	case reg.ServingURL != "":
		err = c.require(auth.Route, "setting serving_url")
	case reg.PullAddress != "": // engines would take their cache from that address
		err = c.require(auth.Route, "setting pull_address")
	default:
		err = c.requireRightTo(reg.Worker)
	}
	if err != nil {
		return err
	}
	if q.Dialect == query.MooncakeMsgpack {
		if err := c.router.checkService(&reg); err != nil {
			return err
		}
	}
	if err := c.router.cfg.Access.Engines.Check(&reg); err != nil {
		return err
	}
	before, _ := c.router.cluster.View().Worker(reg.Worker)
	err = c.router.registerOverObstacles(c.r.Context(), reg)
	if err == nil && reg.ServingURL != "" && !before.GetsPrompts() {
		err = c.endDrains(before) // the role register may have set them
	}
	repeated := err != nil && q.Dialect.Mooncake() && c.router.repeats(reg, err)
	if err != nil && !repeated {
		return err
	}
	if !q.Dialect.Mooncake() {
		return c.ok(http.StatusCreated)
	}
	return c.reply(http.StatusOK, map[string]any{"status": "registered successfully", "instance_id": q.Instance})
}

// warnHiddenCharacters reports the names that differ from what a reader sees, because no query will match them.
func (c *call) warnHiddenCharacters(reg *catalog.Registration) {
	for _, name := range [][2]string{{"instance_id", reg.Worker}, {"model_name", reg.Group.Model}, {"routing_group", reg.Group.RoutingGroup}} {
		if r, found := catalog.HiddenCharacter(name[1]); found {
			warning := fmt.Sprintf("%s has the invisible character %U", name[0], r)
			c.w.Header().Add("X-Kvcluster-Warning", warning)
			c.router.log.Warn(warning+"; remove it unless it is intended", "instance", fmt.Sprintf("%.64s", reg.Worker))
		}
	}
}

// ParseRegistration reads a JSON body of POST /register. It applies every check that does not
// depend on a cluster's state or configuration.
func ParseRegistration(body []byte) (catalog.Registration, error) {
	var q query.Request
	if err := q.Parse(query.RegisterBody, body); err != nil {
		return catalog.Registration{}, err
	}
	if err := q.Resolve(); err != nil {
		return catalog.Registration{}, err
	}
	return q.Registration()
}

// repeats reports whether a registration failed only because an identical one exists.
// Mooncake's clients register their workers at every start and expect success.
func (r *Router) repeats(reg catalog.Registration, err error) bool {
	w, _ := r.cluster.View().Worker(reg.Worker)
	return errors.Is(err, catalog.ErrConflict) && slices.ContainsFunc(w.Ranks, func(have catalog.Rank) bool {
		amended, err := reg.Over(have.Registration)
		return err == nil && amended == have.Registration
	})
}

// checkService rejects an endpoint and topic that another instance uses, as Mooncake's msgpack conductor does.
// A pool is registered once for each index group that shares it.
func (r *Router) checkService(reg *catalog.Registration) error {
	for _, s := range r.cluster.View().Sources() {
		if s.Endpoint == reg.Endpoint && s.Worker != reg.Worker && s.Topic == reg.Topic {
			if reg.IsPool() && s.Ranks[0].IsPool() && (s.Group.Key != reg.Group || s.Ranks[0].PoolModel != reg.PoolModel) {
				continue
			}
			return &apiError{
				status: http.StatusConflict,
				text:   fmt.Sprintf("endpoint %s already belongs to instance %s", reg.Endpoint, s.Worker),
				field:  "endpoint",
			}
		}
	}
	return nil
}

// unregister serves POST /unregister in all dialects.
func (c *call) unregister() error {
	q, err := c.parse(query.UnregisterBody, true)
	if err != nil {
		return err
	}
	c.warnIgnoredFields(query.UnregisterBody)
	u, err := q.Unregistration()
	if err != nil {
		return err
	}
	if err := c.requireRightTo(u.Worker); err != nil {
		return err
	}
	if q.Dialect.Mooncake() {
		return c.unregisterService(u)
	}
	if err := c.router.cluster.Unregister(c.r.Context(), u); err != nil {
		return err
	}
	return c.ok(http.StatusOK)
}

// unregisterService removes what Mooncake calls a service: (instance, tenant, rank), or
// every rank of the instance when none is named. The model may be left out.
func (c *call) unregisterService(u catalog.Unregistration) error {
	w, ok := c.router.cluster.View().Worker(u.Worker)
	if !ok {
		return &apiError{status: http.StatusNotFound, text: fmt.Sprintf("instance %s not found", u.Worker), field: "instance_id"}
	}
	if !c.req.NamesModel() {
		u.Model = w.Group.Key.Model
	}
	removed := []string{}
	for _, r := range w.Ranks {
		if u.Rank == nil || r.Rank == *u.Rank {
			removed = append(removed, fmt.Sprintf("%s|%s|%d", u.Worker, *u.Group, r.Rank))
		}
	}
	if err := c.router.cluster.Unregister(c.r.Context(), u); err != nil {
		return err
	}
	return c.reply(http.StatusOK, map[string]any{"status": "unregistered successfully", "removed_instances": removed})
}

// reply responds to a Mooncake client in the encoding of its request.
func (c *call) reply(status int, v map[string]any) error {
	if c.isMsgpack() {
		return c.msgpack(status, v)
	}
	b, err := json.Marshal(v)
	if err != nil {
		return errors.Join(errors.New("encode answer"), err)
	}
	c.json(status, b)
	return nil
}

// drain serves POST /drain.
func (c *call) drain() error { return c.changeDrain(false) }

// undrain serves POST /undrain.
func (c *call) undrain() error { return c.changeDrain(true) }

func (c *call) changeDrain(undo bool) error {
	q, err := c.parse(query.DrainBody, false)
	if err != nil {
		return err
	}
	d, err := q.Drain(time.Now())
	if err != nil {
		return err
	}
	if err := c.requireRightTo(d.Worker); err != nil {
		return err
	}
	d.Undo = undo
	if err := c.router.cluster.DrainWorker(c.r.Context(), d); err != nil {
		return err
	}
	w, _ := c.router.cluster.View().Worker(d.Worker)
	return c.respond(http.StatusOK, api.Drain{
		Instance:    api.ID(d.Worker),
		Draining:    w.Drainers != 0,
		DrainedBy:   drainerNames(w.Drainers),
		DrainPeriod: describePeriod(w.Period),
	})
}

func describePeriod(p catalog.DrainPeriod) api.DrainPeriod {
	if p.End <= p.Start {
		return api.DrainPeriod{}
	}
	return api.DrainPeriod(p)
}

// endDrains undoes every drain of a worker.
func (c *call) endDrains(w catalog.Worker) error {
	for _, by := range []catalog.Drainers{catalog.ByOperator, catalog.ByDiscovery} {
		if w.Drainers&by == 0 {
			continue
		}
		if err := c.router.cluster.DrainWorker(c.r.Context(), catalog.Drain{Worker: w.Name, By: by, Undo: true}); err != nil {
			return err
		}
	}
	return nil
}

func drainerNames(d catalog.Drainers) (names []string) {
	if d&catalog.ByOperator != 0 {
		names = append(names, api.ByOperator)
	}
	if d&catalog.ByDiscovery != 0 {
		names = append(names, api.ByDiscovery)
	}
	return names
}
