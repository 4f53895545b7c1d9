// Package mockfleet runs mock engines with HTTP APIs and a proxy in front of them, inside
// this process and on loopback ports. The demo and the routing benchmark use it.
package mockfleet

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"sync"
	"time"

	"github.com/kvcluster/kvcluster/chaos/mock/mockengine"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
	"github.com/kvcluster/kvcluster/router/proxy"
	"github.com/kvcluster/kvcluster/router/routing/engineapi"
	"github.com/kvcluster/kvcluster/transport"
	"github.com/kvcluster/kvcluster/transport/zmq"
)

const (
	startTimeout = time.Minute
	anyPort      = "127.0.0.1:0"
)

// Fleet is a set of engines. The caller advances their clocks.
type Fleet struct {
	Engines []*mockengine.Server
	URLs    []string

	log     *slog.Logger
	closers []func() error
	serving sync.WaitGroup
}

// Front returns the handler that serves engine i.
type Front func(i int, engine *mockengine.Server) http.Handler

// Start starts n engines. front may be nil.
func Start(n int, cfg mockengine.Config, front Front, log *slog.Logger) (*Fleet, error) {
	network, err := zmq.New(zmq.Config{Logger: log})
	if err != nil {
		return nil, err
	}
	f := &Fleet{log: log, closers: []func() error{network.Close}}
	for range n {
		if err := f.add(cfg, network, front); err != nil {
			return nil, errors.Join(err, f.Close())
		}
	}
	return f, nil
}

func (f *Fleet) add(cfg mockengine.Config, network transport.Network, front Front) error {
	engine, err := mockengine.NewServer(cfg, network)
	if err != nil {
		return err
	}
	f.closers = append(f.closers, engine.Close)
	var handler http.Handler = engine
	if front != nil {
		handler = front(len(f.Engines), engine)
	}
	l, err := net.Listen("tcp", anyPort)
	if err != nil {
		return err
	}
	server := &http.Server{Handler: handler, ReadHeaderTimeout: startTimeout}
	f.serving.Go(func() { _ = server.Serve(l) }) // returns when closed
	f.Engines, f.URLs, f.closers = append(f.Engines, engine), append(f.URLs, "http://"+l.Addr().String()), append(f.closers, server.Close)
	return nil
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
