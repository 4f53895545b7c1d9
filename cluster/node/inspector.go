package node

import (
	"context"
	"net/http"
	"net/url"

	"github.com/kvcluster/kvcluster/cluster/stream"
	"github.com/kvcluster/kvcluster/router/routing/engineapi"
	"github.com/kvcluster/kvcluster/router/routing/upstream"
)

// maxInspections limits the responses in memory when a failover connects many streams at once.
const maxInspections = 8

// inspector implements stream.Inspector. It sends no API key.
type inspector struct {
	ctx       context.Context
	stop      context.CancelFunc
	turns     chan struct{}
	transport http.RoundTripper
}

func newInspector() *inspector {
	ctx, stop := context.WithCancel(context.Background())
	return &inspector{ctx: ctx, stop: stop, turns: make(chan struct{}, maxInspections), transport: &http.Transport{DisableKeepAlives: true}}
}

// inTurn runs the requests to one engine, unless their time ends first.
func (in *inspector) inTurn(server *url.URL, ask func(context.Context, engineapi.Engine) error) error {
	ctx, cancel := context.WithTimeout(in.ctx, engineapi.DescribeTimeout)
	defer cancel()
	select {
	case in.turns <- struct{}{}:
		defer func() { <-in.turns }()
	case <-ctx.Done():
		return ctx.Err()
	}
	return ask(ctx, engineapi.Engine{URL: server, Transport: in.transport})
}

func (in *inspector) Inspect(server *url.URL, rank uint32) (stream.EngineFacts, error) {
	var facts engineapi.Facts
	err := in.inTurn(server, func(ctx context.Context, e engineapi.Engine) (err error) {
		facts, err = e.Inspect(ctx, rank)
		return err
	})
	return stream.EngineFacts(facts), err
}

// watch implements stream.WatchFunc.
func (in *inspector) watch(server *url.URL) stream.Watcher {
	return &engineWatcher{inspector: in, server: server, paths: engineapi.AdapterPaths{}, maySleep: true}
}

// engineWatcher stops asking for what its engine refuses, or does not report.
type engineWatcher struct {
	inspector *inspector
	server    *url.URL
	paths     engineapi.AdapterPaths // nil = it does not list its models
	maySleep  bool
}

func (w *engineWatcher) Poll(idle bool) (asleep, adapterMoved bool) {
	_ = w.inspector.inTurn(w.server, func(ctx context.Context, e engineapi.Engine) error { // the next poll repeats it
		if w.paths != nil {
			switch models, err := e.Models(ctx); {
			case err == nil:
				adapterMoved = w.paths.Update(models)
			case !upstream.Unhealthy(err):
				w.paths = nil
			}
		}
		if !idle || !w.maySleep {
			return nil
		}
		discarded, reported, err := e.CacheDiscarded(ctx)
		asleep = discarded
		w.maySleep = reported || err != nil
		return err
	})
	return asleep, adapterMoved
}
