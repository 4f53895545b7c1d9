package routing

import (
	"context"
	"hash/maphash"
	"net/http"
	"slices"
	"sync"

	"github.com/kvcluster/kvcluster/cmd/internal/routing/engineapi"
	"github.com/kvcluster/kvcluster/cmd/internal/routing/request"
	"github.com/kvcluster/kvcluster/cmd/internal/routing/scheduler"
	"github.com/kvcluster/kvcluster/cmd/internal/routing/upstream"
)

const (
	maxResponseOwners = 1 << 17
	// maxLookups bounds the concurrent calls that search the engines for stored responses.
	maxLookups = 64
)

// responseOwner returns the target that can continue a stored response, or nil. A response
// that passed through another replica, or before a restart, is looked up at the engines.
func (c *Core) responseOwner(ctx context.Context, id string, targets []*scheduler.Target, authorization string) *scheduler.Target {
	if !request.ValidResponseID(id) {
		return nil
	}
	digest := maphash.String(c.seed, id)
	if key, ok := c.responses.Get(digest); ok {
		if i := slices.IndexFunc(targets, func(t *scheduler.Target) bool { return t.Key == key }); i >= 0 {
			return targets[i]
		}
	}
	e := c.findResponse(ctx, id, targets, authorization)
	if e == nil {
		return nil
	}
	ranks := scheduler.Filter(targets, func(t *scheduler.Target) bool { return t.Engine == e })
	owner := ranks[digest%uint64(len(ranks))] // the engine does not tell which rank computed it
	c.responses.Put(digest, owner.Key)
	return owner
}

// findResponse asks the targets' engines for a stored response. It returns one that has it, or nil.
func (c *Core) findResponse(ctx context.Context, id string, targets []*scheduler.Target, authorization string) *upstream.Engine {
	ctx, cancel := context.WithTimeout(ctx, c.cfg.TokenizeTimeout)
	defer cancel()
	found := make(chan *upstream.Engine, len(targets))
	asked := map[*upstream.Engine]bool{}
	var lookups sync.WaitGroup
	for _, t := range targets {
		if asked[t.Engine] || t.Engine.Frozen.Load() {
			continue
		}
		asked[t.Engine] = true
		select {
		case <-ctx.Done():
		case c.lookups <- struct{}{}:
			lookups.Go(func() {
				defer func() { <-c.lookups }()
				err := t.Engine.API(authorization).Check(ctx, request.ResponsesPath+"/"+id, nil)
				if err == nil {
					found <- t.Engine
				}
				if err == nil || engineapi.StatusOf(err) == http.StatusUnauthorized {
					cancel()
				}
			})
		}
	}
	lookups.Wait()
	if len(found) == 0 {
		return nil
	}
	return <-found
}
