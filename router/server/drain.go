package server

import (
	"net/http"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/server/internal/query"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// drain serves POST /drain.
func (c *call) drain() error { return c.changeDrain(false) }

// undrain serves POST /undrain.
func (c *call) undrain() error { return c.changeDrain(true) }

func (c *call) changeDrain(undo bool) error {
	q, err := c.parse(query.DrainBody, false)
	if err != nil {
		return err
	}
	d, err := q.Drain()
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
	return c.respond(http.StatusOK, api.Drain{Instance: api.ID(d.Worker), Draining: w.Drainers != 0, DrainedBy: drainerNames(w.Drainers)})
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
