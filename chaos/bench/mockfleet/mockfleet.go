// Package mockfleet runs mock engines with HTTP APIs and a proxy in front of them, inside
// this process. The demo, kvcluster mock --chat and the routers' benchmarks use it.
package mockfleet

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"strconv"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/kvcluster/kvcluster/chaos/mock/mockengine"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
	"github.com/kvcluster/kvcluster/router/proxy"
	"github.com/kvcluster/kvcluster/router/routing/engineapi"
	"github.com/kvcluster/kvcluster/transport"
	"github.com/kvcluster/kvcluster/transport/zmq"
)

const startTimeout = time.Minute

// Fleet is a set of engines. The caller advances their clocks, or calls Run.
type Fleet struct {
	Engines []*mockengine.Server
	URLs    []string

	log     *slog.Logger
	closers []func() error
	serving sync.WaitGroup
}

// Front returns the handler that serves engine i.
type Front func(i int, engine *mockengine.Server) http.Handler

// Start starts n engines on cfg.Host, by default on loopback. front may be nil. With cfg.BasePort, the first n ports
// serve HTTP, and each engine has two further ones for its events.
func Start(n int, cfg mockengine.Config, front Front, log *slog.Logger) (*Fleet, error) {
	network, err := zmq.New(zmq.Config{Logger: log})
	if err != nil {
		return nil, err
	}
	f := &Fleet{log: log, closers: []func() error{network.Close}}
	host := cmp.Or(cfg.Host, "127.0.0.1")
	base := cfg.BasePort
	for i := range n {
		port := 0
		if base > 0 {
			port = base + i
			cfg.BasePort = base + n + 2*i
		}
		if err := f.add(net.JoinHostPort(host, strconv.Itoa(port)), cfg, network, front); err != nil {
			return nil, errors.Join(err, f.Close())
		}
	}
	return f, nil
}

func (f *Fleet) add(address string, cfg mockengine.Config, network transport.Network, front Front) error {
	engine, err := mockengine.NewServer(cfg, network)
	if err != nil {
		return err
	}
	f.closers = append(f.closers, engine.Close)
	var handler http.Handler = engine
	if front != nil {
		handler = front(len(f.Engines), engine)
	}
	l, err := net.Listen("tcp", address)
	if err != nil {
		return err
	}
	server := &http.Server{Handler: handler, ReadHeaderTimeout: startTimeout}
	f.serving.Go(func() { _ = server.Serve(l) }) // returns when closed
	f.Engines, f.URLs, f.closers = append(f.Engines, engine), append(f.URLs, "http://"+l.Addr().String()), append(f.closers, server.Close)
	return nil
}

// Run advances the engines in real time, until ctx ends or one fails.
func (f *Fleet) Run(ctx context.Context) error {
	running, ctx := errgroup.WithContext(ctx)
	for _, engine := range f.Engines {
		running.Go(func() error { return engine.Run(ctx) })
	}
	return running.Wait()
}

// Proxy registers the engines as prefix1, prefix2, ... and serves a proxy on l until Close.
// It returns once the proxy is ready.
func (f *Fleet) Proxy(ctx context.Context, cfg proxy.Config, prefix string, l net.Listener) error {
	f.closers = append(f.closers, func() error { _ = l.Close(); return nil }) // Serve may have closed it
	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	if err := f.Register(ctx, cfg.Index, prefix); err != nil {
		return err
	}
	p, err := proxy.New(cfg, f.log)
	if err != nil {
		return err
	}
	serveCtx, stop := context.WithCancel(context.WithoutCancel(ctx))
	served := make(chan error, 1)
	go func() { served <- p.Serve(serveCtx, l) }()
	f.closers = append(f.closers, func() error { stop(); return <-served })
	probe, err := client.New(l.Addr().String(), startTimeout)
	if err != nil {
		return err
	}
	defer probe.Close()
	return retry(ctx, func() error { return probe.Get(ctx, "/ready", nil, nil) })
}

// Register registers the engines with an index as prefix1, prefix2, ...
func (f *Fleet) Register(ctx context.Context, nodes, prefix string) error {
	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	index, err := client.New(nodes, startTimeout)
	if err != nil {
		return err
	}
	defer index.Close()
	for i, address := range f.URLs {
		if err := register(ctx, index, api.ID(fmt.Sprint(prefix, i+1)), address); err != nil {
			return fmt.Errorf("register mock engine %s: %w", address, err)
		}
	}
	return nil
}

func register(ctx context.Context, index *client.Client, id api.ID, address string) error {
	u, err := api.ParseServingURL(address)
	if err != nil {
		return err
	}
	d, err := engineapi.Engine{URL: u, Transport: &http.Transport{DisableKeepAlives: true}}.Describe(ctx)
	if err != nil {
		return err
	}
	return retry(ctx, func() error { // a new cluster may have no leader yet
		_, err := index.Register(ctx, client.Registration{Instance: id, Model: d.Model, BlockSize: d.BlockSize, Registration: api.Registration{
			Endpoint: d.Sources[0].Endpoint, Replay: d.Sources[0].Replay, ServingURL: address,
		}})
		return err
	})
}

func retry(ctx context.Context, call func() error) error {
	for {
		err := call()
		if err == nil || ctx.Err() != nil {
			return err
		}
		time.Sleep(20 * time.Millisecond)
	}
}

// Close stops the proxy and the engines.
func (f *Fleet) Close() (err error) {
	for i := len(f.closers) - 1; i >= 0; i-- {
		err = errors.Join(err, f.closers[i]())
	}
	f.serving.Wait()
	return err
}
