package fleetbench

import (
	"bytes"
	"context"
	"fmt"
	"time"

	"github.com/kvcluster/kvcluster/cmd/internal/bench"
	"github.com/kvcluster/kvcluster/transport"
)

const (
	fleetScrapes = 3
	// scrapePause outlasts a node's cache of other nodes' streams.
	scrapePause = 300 * time.Millisecond
)

// withoutTraffic calls fn while there are neither events nor queries. held is the blocks of all workers.
func (r *fleetRun) withoutTraffic(ctx context.Context, fn func(held int) error) error {
	r.stopQueries()
	held, err := r.engines.setRate(ctx, 0)
	if err != nil {
		return err
	}
	if err := fn(held); err != nil {
		return err
	}
	r.startQueries(ctx)
	_, err = r.engines.setRate(ctx, r.cfg.EventRate)
	return err
}

func (r *fleetRun) idle(ctx context.Context) error {
	return r.withoutTraffic(ctx, func(int) error {
		if err := transport.Sleep(ctx, r.cfg.Quiet); err != nil {
			return err
		}
		wall, cpu, err := r.timed(func() error { return transport.Sleep(ctx, r.cfg.Idle) })
		if err != nil {
			return err
		}
		used, err := footprintOf(r.cluster.nodes())
		r.set(fleetIdleCPU, 1000*cpu/wall)
		r.set(fleetFiles, used.files)
		r.set(fleetRSS, used.rss/(1<<20))
		return err
	})
}

// scrape gets /metrics with gzip, as Prometheus does.
func (r *fleetRun) scrape(ctx context.Context) error {
	return r.withoutTraffic(ctx, func(int) error {
		sum := 0.0
		for i := range fleetScrapes {
			var body []byte
			_, cpu, err := r.timed(func() error { return r.clientFor(i).Get(ctx, "/metrics", nil, &body) })
			if err != nil {
				return err
			}
			sum += cpu
			if err := transport.Sleep(ctx, scrapePause); err != nil {
				return err
			}
		}
		r.set(fleetMetricsCPU, 1000*sum/fleetScrapes)
		return nil
	})
}

func (r *fleetRun) dump(ctx context.Context) error {
	return r.withoutTraffic(ctx, func(held int) error {
		if err := transport.Sleep(ctx, time.Second); err != nil { // for the last events
			return err
		}
		var body []byte
		_, cpu, err := r.timed(func() error { return r.clientFor(0).Get(ctx, "/dump", nil, &body) })
		if err != nil {
			return err
		}
		if got := bytes.Count(body, []byte(`"block_hash"`)); got != held {
			return fmt.Errorf("%w: the dump has %d blocks, expected %d", bench.ErrWrongAnswers, got, held)
		}
		r.set(fleetDumpCPU, cpu)
		return nil
	})
}
