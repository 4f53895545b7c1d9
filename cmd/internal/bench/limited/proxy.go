package limited

import (
	"context"
	"time"

	"github.com/kvcluster/kvcluster/chaos/rig"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/routerload"
	"github.com/kvcluster/kvcluster/cmd/internal/routing/scoring"
	"github.com/kvcluster/kvcluster/router/api"
)

// startProxy starts a proxy with default settings that knows only the first node.
func (c *Cluster) startProxy() (err error) {
	l := &rig.Launcher{Command: []string{c.Binary}, Dir: c.Dir}
	c.proxy, err = routerload.StartWithDefaults(c.ctx, l, routerload.Proxy, c.nodes[0].host.IP(), "")
	return err
}

// ProxyClient sends completions through the proxy. It needs Config.Proxy.
func (c *Cluster) ProxyClient() (Client, error) {
	return func(ctx context.Context, tokens []uint32, _ api.ID) (Reply, error) {
		ctx, cancel := context.WithTimeout(ctx, queryTimeout)
		defer cancel()
		decision, err := c.proxy.Complete(ctx, routerload.Body(tokens))
		marked := decision.Basis == scoring.Partial || decision.Basis == scoring.Stale
		return Reply{Scored: marked || decision.Basis == scoring.Cache, Marked: marked, Score: unknownScore}, err
	}, nil
}

// maxRouting bounds the requests in flight, so that a machine that falls behind recovers. Further ones count as failed.
const maxRouting = 256

// beginRequest routes the latest prompt of some worker. The caller holds traffic.mu.
func (c *Cluster) beginRequest() {
	t := c.traffic
	if t.routing == maxRouting {
		t.scores.Failed++
		t.scores.explain("proxy: %d requests are in flight", maxRouting)
		return
	}
	if p, ok := t.fleet.Probe(t.random.IntN(c.Workers), time.Now(), 0); ok {
		if limit := t.load.MaxRequestTokens; limit > 0 {
			p.Tokens = p.Tokens[:min(limit, len(p.Tokens))]
		}
		t.routing++
		go c.route(p.Tokens)
	}
}

// route sends a completion through the proxy, and counts the result of its query.
func (c *Cluster) route(prompt []uint32) {
	ctx, cancel := context.WithTimeout(c.ctx, queryTimeout)
	defer cancel()
	decision, err := c.proxy.Complete(ctx, routerload.Body(prompt))

	t := c.traffic
	t.mu.Lock()
	defer t.mu.Unlock()
	t.routing--
	switch {
	case err != nil:
		t.scores.Failed++
		t.scores.explain("proxy: %v", err)
	case decision.Basis == scoring.Cache:
		t.scores.Routed++
	case decision.Basis == scoring.Partial || decision.Basis == scoring.Stale:
		t.scores.WrongMarked++
		t.scores.explain("proxy: %s", decision.Basis)
	default:
		t.scores.Failed++
		t.scores.explain("proxy: %s", decision.Basis)
	}
}
