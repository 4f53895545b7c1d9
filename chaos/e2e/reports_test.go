package e2e

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/testtier"
	"github.com/kvcluster/kvcluster/cluster/node"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/proxy"
)

// Each proxy knows one node. Every node lists both, and after a shutdown only the other.
func TestEveryNodeShowsEveryRouter(t *testing.T) {
	testtier.Long.Require(t)
	t.Parallel()
	urls := startNodes(t, 3, func(*node.Config) {})
	start := func(name, index string) (stop func()) {
		cfg := proxy.Defaults(index)
		cfg.Name = name
		p, err := proxy.New(cfg, slog.New(slog.DiscardHandler))
		if err != nil {
			t.Fatal(err)
		}
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		ctx, cancel := context.WithCancel(t.Context())
		served := make(chan error, 1)
		go func() { served <- p.Serve(ctx, l) }()
		return func() {
			cancel()
			if err := <-served; err != nil {
				t.Error(err)
			}
		}
	}
	awaitRouters := func(want string) {
		t.Helper()
		await(t, time.Minute, func() string {
			for _, url := range urls {
				var routing api.Routing
				call(t, "GET", url+"/routing", nil, &routing)
				got := ""
				for _, r := range routing.Routers {
					got += r.Name
				}
				if got != want {
					return fmt.Sprintf("%s lists %q, want %q", url, got, want)
				}
			}
			return ""
		})
	}
	defer start("a", urls[0])()
	stop := start("b", urls[2])
	awaitRouters("ab")
	stop()
	awaitRouters("a")
}
