package discovery

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"net/url"
	"reflect"
	"slices"
	"syscall"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
	"github.com/kvcluster/kvcluster/router/routing/engineapi"
	"github.com/kvcluster/kvcluster/transport"
)

// engine is a pod that should be registered.
type engine struct {
	pod                        // unroutable is guarded by Discoverer.mu
	servers []server           // nil until they are known; guarded by Discoverer.mu
	cancel  context.CancelFunc // stops resolve
	fault   string             // why the servers cannot be known; guarded by Discoverer.mu
}

// server is one HTTP server of a pod. Each is a worker, because requests address it by its own port.
type server struct {
	base        client.Registration // without a rank and its endpoints
	ranks       []client.Registration
	unindexable string // why the index cannot take it; "" = it has ranks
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
	if p.ended || p.encoder {
		return
	}
	ctx, cancel := context.WithCancel(ctx)
	e := &engine{pod: p, cancel: cancel}
	d.engines[p.id] = e
	d.notify() // its worker may be registered already, and need a drain
	switch {
	case p.invalid != "":
		e.fault = p.invalid + "; correct its " + annotationPrefix + " annotations or --default"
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
		servers, err := d.servers(ctx, e.target)
		unusable := slices.IndexFunc(servers, func(s server) bool { return s.unindexable != "" })
		if known && unusable >= 0 { // keeps its ranks: an engine that is stopping closes its publishers first
			err = errors.New(servers[unusable].unindexable)
		}
		switch {
		case err == nil:
			d.setServers(e, servers)
			logged, known = "", unusable < 0
		case ctx.Err() != nil || err.Error() == logged || known && unavailable(err):
		case unavailable(err):
			logged = err.Error()
			d.log.Info("waiting for an engine to report its settings", "worker", e.id, "error", err)
		default:
			logged = err.Error()
			d.log.Warn("cannot register a pod", "worker", e.id, "error", err)
			d.setFault(e, err)
		}
		delay := retry.next()
		if known {
			delay = d.cfg.Resync/2 + rand.N(d.cfg.Resync/2) // spreads the requests of a large fleet
		}
		if e.settings.complete() || transport.Sleep(ctx, delay) != nil {
			return
		}
	}
}

func (d *Discoverer) setServers(e *engine, servers []server) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if !reflect.DeepEqual(e.servers, servers) {
		e.servers = servers
		e.fault = ""
		d.notify()
	}
}

// setFault ignores the error of an engine whose servers are known, because those stay registered.
func (d *Discoverer) setFault(e *engine, err error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if e.servers == nil {
		e.fault = err.Error()
		d.notify()
	}
}

func (d *Discoverer) servers(ctx context.Context, p target) (all []server, err error) {
	for i := range max(p.settings.servers, 1) {
		s, err := d.server(ctx, p, p.settings.httpPort+i)
		if err != nil {
			return nil, err
		}
		all = append(all, s)
	}
	return all, nil
}

func (d *Discoverer) server(ctx context.Context, p target, httpPort uint32) (server, error) {
	s := p.settings
	at := func(scheme string, port uint32) *url.URL {
		return &url.URL{Scheme: scheme, Host: net.JoinHostPort(p.ip, fmt.Sprint(port))}
	}
	reported := &report{}
	if s.complete() {
		for rank := range s.ranks {
			source := engineapi.Source{Rank: rank, Endpoint: at("tcp", s.eventsPort+rank).String(), Topic: s.topic}
			if s.replayPort != 0 {
				source.Replay = at("tcp", s.replayPort+rank).String()
			}
			reported.Sources = append(reported.Sources, source)
		}
	} else {
		var err error
		reported, err = d.describe(ctx, at("http", httpPort), s)
		if errors.Is(err, engineapi.ErrExpectsTLS) {
			err = fmt.Errorf("%w; discovery cannot verify a pod's certificate: start llm-d's sidecar with --secure-serving=false, or supply the settings model, block-size, events-port and replay-port", err)
		}
		if err != nil {
			return server{}, err
		}
	}
	r := client.Registration{Instance: p.workerID(httpPort), Group: s.group}
	r.NoFullReports = s.noFullReports
	r.Pool = api.ID(s.pool)
	r.PullAddress = s.pullAddress
	r = reported.Apply(r, engineapi.Choices{Model: s.model, BlockSize: s.blockSize})
	if httpPort != 0 {
		r.ServingURL = at("http", httpPort).String()
	}
	switch {
	case r.Model == "":
		return server{}, errors.New("the engine lists no model; supply it as the model setting")
	case reported.unreported:
		return server{base: r, unindexable: reported.noEvents + "; add --default events-port=5557 --default replay-port=6557, or the fixed ports of its --kv-events-config"}, nil
	case reported.noEvents != "" || r.BlockSize == 0:
		return server{base: r, unindexable: cmp.Or(reported.noEvents, reported.WhyNoBlockSize()+"; supply it as the block-size setting")}, nil
	}
	return server{base: r, ranks: reported.Registrations(r)}, nil
}

func (d *Discoverer) describe(ctx context.Context, u *url.URL, s settings) (*report, error) {
	select {
	case d.describes <- struct{}{}:
		defer func() { <-d.describes }()
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	ctx, cancel := context.WithTimeout(ctx, engineapi.DescribeTimeout)
	defer cancel()
	ports := engineapi.Ports{Events: uint16(s.eventsPort), Replay: uint16(s.replayPort)}
	return describe(ctx, engineapi.Engine{URL: u, Authorization: engineapi.Bearer(d.cfg.EngineKey), Transport: d.transport, Ports: ports})
}

// report is an engine's immutable response to one request for its settings.
type report struct {
	engineapi.Description        // without Sources if its events are unusable
	noEvents              string // why they are
	unreported            bool   // it does not say whether it publishes
	down                  bool   // the request failed, and the rest is from an earlier report
}

// describe asks an engine for its settings, or only for its model if its events are unusable.
func describe(ctx context.Context, engine engineapi.Engine) (*report, error) {
	d, err := engine.Describe(ctx)
	if err == nil {
		return &report{Description: d}, nil
	}
	if unavailable(err) {
		return nil, err
	}
	models, listErr := engine.Models(ctx)
	if listErr != nil {
		return nil, listErr
	}
	name, nameErr := engine.OwnName(ctx, models)
	if nameErr != nil {
		return nil, nameErr
	}
	return &report{Description: engineapi.Description{Model: name}, noEvents: err.Error(), unreported: errors.Is(err, engineapi.ErrUnreported)}, nil
}

// unavailable reports whether an error says nothing about the engine's settings.
func unavailable(err error) bool {
	status := engineapi.StatusOf(err)
	cutOff := errors.Is(err, context.DeadlineExceeded) || errors.Is(err, io.ErrUnexpectedEOF) || errors.Is(err, syscall.ECONNRESET)
	return errors.Is(err, engineapi.ErrNoResponse) || cutOff ||
		status >= http.StatusInternalServerError || status == http.StatusTooManyRequests
}
