package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/kvcluster/kvcluster/chaos/mockengine"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/mockfleet"
	"github.com/kvcluster/kvcluster/cmd/internal/routing/proxy"
	"github.com/kvcluster/kvcluster/router/client"
)

// demoChat is the demo's proxy with two mock engines. They have their own model, because
// the trace would evict a chat from the other workers within seconds.
type demoChat struct {
	address string
	stop    func()
}

// proxyAddress is the port after the nodes', or a free one.
func (c *demoCmd) proxyAddress() string {
	host, port, _ := net.SplitHostPort(c.Listen) // startNodes has validated it
	if first, _ := strconv.Atoi(port); first > 0 {
		port = strconv.Itoa(first + c.Nodes)
	}
	return net.JoinHostPort(host, port)
}

func startDemoChat(ctx context.Context, nodes []string, listen string) (*demoChat, error) {
	engines := mockengine.Config{Model: "chat", BlockSize: 4, Buffer: 500}
	fleet, err := mockfleet.Start(2, engines, nil, slog.New(slog.DiscardHandler))
	if err != nil {
		return nil, err
	}
	l, err := net.Listen("tcp", listen)
	if err != nil {
		return nil, errors.Join(fmt.Errorf("%w; choose other ports with --listen", err), fleet.Close())
	}
	cfg := proxy.Defaults(strings.Join(nodes, ","))
	cfg.Drain = time.Second
	if err := fleet.Proxy(ctx, cfg, "chat", l); err != nil {
		return nil, errors.Join(err, fleet.Close())
	}
	ctx, cancel := context.WithCancel(ctx)
	var running sync.WaitGroup
	for i, engine := range fleet.Engines {
		running.Go(func() { _ = engine.Run(ctx) }) // a failed engine shows as a silent worker
		running.Go(func() { keepPublishing(ctx, fleet.URLs[i]) })
	}
	return &demoChat{address: l.Addr().String(), stop: func() {
		cancel()
		running.Wait()
		_ = fleet.Close() // the demo is ending
	}}, nil
}

// keepPublishing sends an engine a new prompt now and then, so that it is not reported as silent.
func keepPublishing(ctx context.Context, engine string) {
	cl, err := client.New(engine, 10*time.Second)
	for i := 0; err == nil && ctx.Err() == nil; i++ {
		_ = cl.Post(ctx, "/v1/completions", map[string]any{"model": "chat", "prompt": []int{i}}, nil) // the next round retries
		select {
		case <-ctx.Done():
		case <-time.After(20 * time.Second):
		}
	}
}

// text is a command to paste, in lines that fit a terminal.
func (d *demoChat) text() string {
	return fmt.Sprintf(`chat through the proxy (repeat it to see cached_tokens):
  curl -i %s/v1/chat/completions --json '{"model":"chat",
    "messages":[{"role":"user","content":"Which worker has this cached?"}]}'
`, d.address)
}
