package discovery

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"net/url"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/cmd/internal/routing/engineapi"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
)

const describeTimeout = 10 * time.Second

// engine is a pod that should be registered.
type engine struct {
	pod                          // unroutable is guarded by Discoverer.mu
	ranks  []client.Registration // nil until they are known; guarded by Discoverer.mu
	cancel context.CancelFunc    // stops resolve
}

func (d *Discoverer) dropLocked(id api.ID) {
	if e := d.engines[id]; e != nil {
		e.cancel()
		delete(d.engines, id)
		d.notify()
	}
}

func (d *Discoverer) updateLocked(ctx context.Context, p pod) {
	if old := d.engines[p.id]; old != nil && old.target == p.target {
		if old.unroutable != p.unroutable {
			old.unroutable = p.unroutable
			d.notify()
		}
		return
	}
	d.dropLocked(p.id)
	if p.ended {
		return
	}
	ctx, cancel := context.WithCancel(ctx)
	e := &engine{pod: p, cancel: cancel}
	d.engines[p.id] = e
	d.notify() // its worker may be registered already, and need a drain
	switch {
	case p.invalid != "":
		d.log.Warn("cannot register a pod; correct its "+annotationPrefix+" annotations or --default", "worker", p.id, "error", p.invalid)
	case p.ip != "":
		d.tasks.Go(func() { d.resolve(ctx, e) })
	}
}

// resolve retries until the engine's ranks are known. It does not wait for readiness, because
// an engine should be subscribed before it receives traffic. It then asks again within every Resync,
// because an engine can change its ranks without a change of its pod.
func (d *Discoverer) resolve(ctx context.Context, e *engine) {
	var retry backoff
	for logged, known := "", false; ; {
		ranks, err := d.registrations(ctx, e.target)
		switch {
		case err == nil:
			d.setRanks(e, ranks)
			logged, known = "", true
		case err.Error() == logged || ctx.Err() != nil:
		case errors.Is(err, engineapi.ErrLayout):
			logged = err.Error()
			d.log.Warn("cannot register a pod", "worker", e.id, "error", err)
		case !known:
			logged = err.Error()
			d.log.Info("waiting for an engine to report its settings; the events-port setting skips this", "worker", e.id, "error", err)
		}
		delay := retry.next()
		if known {
			delay = d.cfg.Resync/2 + rand.N(d.cfg.Resync/2) // spreads the requests of a large fleet
		}
		if e.settings.eventsPort != 0 && known || !sleep(ctx, delay) {
			return
		}
	}
}

func (d *Discoverer) setRanks(e *engine, ranks []client.Registration) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if !slices.Equal(e.ranks, ranks) {
		e.ranks = ranks
		d.notify()
	}
}

// registrations returns the ranks of all servers of a pod. Each server is a worker, because
// requests address it by its own port.
func (d *Discoverer) registrations(ctx context.Context, p target) (all []client.Registration, err error) {
	for i := range max(p.settings.servers, 1) {
		ranks, err := d.serverRanks(ctx, p, p.settings.httpPort+i)
		if err != nil {
			return nil, err
		}
		all = append(all, ranks...)
	}
	return all, nil
}

func (d *Discoverer) serverRanks(ctx context.Context, p target, httpPort uint32) ([]client.Registration, error) {
	s := p.settings
	at := func(scheme string, port uint32) *url.URL {
		return &url.URL{Scheme: scheme, Host: net.JoinHostPort(p.ip, fmt.Sprint(port))}
	}
	var reported engineapi.Description
	if s.eventsPort == 0 {
		var err error
		if reported, err = d.describe(ctx, at("http", httpPort)); err != nil {
			return nil, err
		}
	} else {
		for rank := range s.ranks {
			source := engineapi.Source{Rank: rank, Endpoint: at("tcp", s.eventsPort+rank).String(), Topic: s.topic}
			if s.replayPort != 0 {
				source.Replay = at("tcp", s.replayPort+rank).String()
			}
			reported.Sources = append(reported.Sources, source)
		}
	}
	r := client.Registration{Instance: p.workerID(httpPort), Group: s.group, Model: cmp.Or(s.model, reported.Model), BlockSize: cmp.Or(s.blockSize, reported.BlockSize)}
	if r.Model == "" || r.BlockSize == 0 {
		return nil, fmt.Errorf("the engine reports model %q and block size %d; supply the missing one as the model or block-size setting", r.Model, r.BlockSize)
	}
	r.NoFullReports = s.noFullReports
	if httpPort != 0 {
		r.ServingURL = at("http", httpPort).String()
	}
	return reported.Registrations(r), nil
}

func (d *Discoverer) describe(ctx context.Context, u *url.URL) (engineapi.Description, error) {
	select {
	case d.describes <- struct{}{}:
		defer func() { <-d.describes }()
	case <-ctx.Done():
		return engineapi.Description{}, ctx.Err()
	}
	ctx, cancel := context.WithTimeout(ctx, describeTimeout)
	defer cancel()
	return engineapi.Engine{URL: u, Authorization: engineapi.Bearer(d.cfg.EngineKey), Transport: d.transport}.Describe(ctx)
}
