// Package demo has the traffic of kvcluster demo: a trace for mock workers with sample queries of it, and simulated
// users who chat with further mock engines through a proxy, beside a batch.
package demo

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net"
	"net/http"
	"strings"
	"sync"
	"time"

	"github.com/kvcluster/kvcluster/chaos/bench/mockfleet"
	"github.com/kvcluster/kvcluster/chaos/mock/mockengine"
	"github.com/kvcluster/kvcluster/router/client"
	"github.com/kvcluster/kvcluster/router/proxy"
)

// Chat is the demo's proxy with the mock engines of two models. Simulated users chat with one. The other
// is for the pasted request, whose few tokens would not outweigh any load on the engine that holds them.
type Chat struct {
	Address string // of the proxy
	Stop    func()

	users, batch *tenant
}

const (
	busyEngines, idleEngines = 4, 2
	// busyCapacity, in blocks, is so small that users find their chat evicted after a long pause.
	busyCapacity = 1056
	// busySlots leaves the batch about a third of the slots.
	busySlots = 8
	// ChatEngines is the number of engines behind the proxy.
	ChatEngines = busyEngines + idleEngines
)

// StartChat registers the engines at the nodes, and starts the proxy, the users and the batch. The proxy reports the given version.
func StartChat(ctx context.Context, nodes []string, listen, version string) (_ *Chat, err error) {
	quiet := slog.New(slog.DiscardHandler)
	busy, err := mockfleet.Start(busyEngines, mockengine.Config{Model: trafficModel, Capacity: busyCapacity, PrefillRate: 4000, Slots: busySlots, Buffer: 500}, nil, quiet)
	if err != nil {
		return nil, err
	}
	idle, err := mockfleet.Start(idleEngines, mockengine.Config{Model: "chat", BlockSize: 4, Buffer: 500}, withRender, quiet)
	if err != nil {
		return nil, errors.Join(err, busy.Close())
	}
	ctx, cancel := context.WithCancel(ctx)
	var running sync.WaitGroup
	stop := func() {
		cancel()
		running.Wait()
		_, _ = idle.Close(), busy.Close() // the demo is ending
	}
	defer func() {
		if err != nil {
			stop()
		}
	}()

	cfg := proxy.Defaults(strings.Join(nodes, ","))
	cfg.Name, cfg.Version, cfg.Drain = "demo", version, time.Second
	if err := busy.Register(ctx, cfg.Index, trafficModel); err != nil {
		return nil, err
	}
	l, err := net.Listen("tcp", listen)
	if err != nil {
		return nil, fmt.Errorf("%w; choose other ports with --listen", err)
	}
	if err := idle.Proxy(ctx, cfg, "chat", l); err != nil {
		return nil, err
	}
	for _, fleet := range []*mockfleet.Fleet{busy, idle} {
		running.Go(func() { _ = fleet.Run(ctx) }) // a failed engine shows as a silent worker
	}
	for _, url := range idle.URLs {
		running.Go(func() { keepPublishing(ctx, url) })
	}
	chat := &Chat{Address: l.Addr().String(), Stop: stop, users: &tenant{key: "users", tier: "auto"}, batch: &tenant{key: "batch", tier: "flex"}}
	url := "http://" + chat.Address + "/v1/chat/completions"
	for i := range uint64(trafficUsers) {
		user := chatUser{url: url, random: rand.New(rand.NewPCG(i, 1)), thinkTime: trafficThinkTime, tenant: chat.users}
		running.Go(func() { user.run(ctx) })
	}
	for i := range uint64(batchInFlight) {
		worker := chatUser{url: url, random: rand.New(rand.NewPCG(i, 2)), tenant: chat.batch}
		running.Go(func() { worker.runBatch(ctx) })
	}
	return chat, nil
}

// withRender adds the route with which llm-d's picker tokenizes.
func withRender(_ int, engine *mockengine.Server) http.Handler {
	routes := http.NewServeMux()
	routes.Handle("/", engine)
	routes.HandleFunc("POST /v1/completions/render", mockengine.Render)
	return routes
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
