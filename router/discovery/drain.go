package discovery

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
)

// updateDrains stops at the first error, because its cause is the index and not one worker.
func (d *Discoverer) updateDrains(ctx context.Context, workers []api.Worker) error {
	d.mu.Lock()
	maps.DeleteFunc(d.carried, func(id api.ID, _ bool) bool { return d.engines[podOf(id)] == nil })
	d.mu.Unlock()
	for _, w := range workers {
		if err := d.updateDrain(ctx, w); err != nil && !errors.Is(err, client.ErrNotFound) {
			return fmt.Errorf("change the drain of %s: %w", w.Instance, err)
		}
	}
	return nil
}

// updateDrain makes discovery's drain of a worker follow its pod. It never undoes an operator's drain.
func (d *Discoverer) updateDrain(ctx context.Context, w api.Worker) error {
	reason, known := d.unroutable(w.Instance)
	if !known || w.Group == api.RefusedGroup {
		return nil
	}
	if d.carried[serverOf(w.Instance)] {
		if _, err := d.index.Drain(ctx, w.Instance, api.ByOperator); err != nil {
			return err
		}
		delete(d.carried, serverOf(w.Instance))
	}
	switch drained := slices.Contains(w.DrainedBy, api.ByDiscovery); {
	case reason != "" && !drained:
		if _, err := d.index.Drain(ctx, w.Instance, api.ByDiscovery); err != nil {
			return err
		}
		d.log.Info("drained", "worker", w.Instance, "reason", reason)
	case reason == "" && drained:
		if _, err := d.index.Undrain(ctx, w.Instance, api.ByDiscovery); err != nil {
			return err
		}
		d.log.Info("undrained", "worker", w.Instance, "reason", "its pod is ready")
	}
	return nil
}

func (d *Discoverer) unroutable(id api.ID) (reason string, known bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if e := d.engines[podOf(id)]; e != nil {
		return e.unroutable, true
	}
	return "", false
}
