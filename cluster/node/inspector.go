package node

import (
	"context"
	"net/http"
	"net/url"

	"github.com/kvcluster/kvcluster/cluster/stream"
	"github.com/kvcluster/kvcluster/router/routing/engineapi"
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

func (in *inspector) Inspect(server *url.URL, rank uint32) (stream.EngineFacts, error) {
	ctx, cancel := context.WithTimeout(in.ctx, engineapi.DescribeTimeout)
	defer cancel()
	select {
	case in.turns <- struct{}{}:
		defer func() { <-in.turns }()
	case <-ctx.Done():
		return stream.EngineFacts{}, ctx.Err()
	}
	facts, err := engineapi.Engine{URL: server, Transport: in.transport}.Inspect(ctx, rank)
	return stream.EngineFacts(facts), err
}
