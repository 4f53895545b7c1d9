package routing

import (
	"context"
	"hash/maphash"
	"net/http"
	"slices"
	"sync"

	"github.com/kvcluster/kvcluster/router/routing/engineapi"
	"github.com/kvcluster/kvcluster/router/routing/request"
	"github.com/kvcluster/kvcluster/router/routing/scan"
	"github.com/kvcluster/kvcluster/router/routing/scheduler"
	"github.com/kvcluster/kvcluster/router/routing/scoring"
	"github.com/kvcluster/kvcluster/router/routing/upstream"
)

const (
	maxResponseOwners = 1 << 17
	// maxLookups bounds the concurrent calls that search the engines for stored responses.
	maxLookups = 64
	// maxUsage caps an engine's token counts. The cap is beyond any context length, and keeps a wrong count from
	// overflowing a rank's load.
	maxUsage = 1 << 24
)

// storedResponse is a response that an engine keeps for later requests.
type storedResponse struct {
	rank  scheduler.Key
	usage scoring.Usage
}

func usageOf(s *scan.Response) scoring.Usage {
	return scoring.Usage{Prompt: int32(min(s.PromptTokens(), maxUsage)), Output: int32(min(s.Generated, maxUsage))}
}

// responseOwner returns the target that can continue a stored response, or nil, and that response's usage. If the
// response passed through another router, or through this one before a restart, responseOwner asks the engines for
// it.
func (c *Core) responseOwner(ctx context.Context, id string, targets []*scheduler.Target, authorization string) (*scheduler.Target, scoring.Usage) {
	if !request.ValidResponseID(id) {
		return nil, scoring.Usage{}
	}
	digest := maphash.String(c.seed, id)
	if stored, ok := c.responses.Get(digest); ok {
		if i := slices.IndexFunc(targets, func(t *scheduler.Target) bool { return t.Key == stored.rank }); i >= 0 {
			return targets[i], stored.usage
		}
	}
	found := c.findResponse(ctx, id, targets, authorization)
	if found.engine == nil {
		return nil, scoring.Usage{}
	}
	ranks := scheduler.Filter(targets, func(t *scheduler.Target) bool { return t.Engine == found.engine })
	owner := ranks[digest%uint64(len(ranks))] // the engine does not say which rank computed the response
	c.responses.Put(digest, storedResponse{owner.Key, found.usage})
	return owner, found.usage
}

type foundResponse struct {
	engine *upstream.Engine // nil = no engine has the response
	usage  scoring.Usage
}

// findResponse asks the targets' engines for a stored response.
func (c *Core) findResponse(ctx context.Context, id string, targets []*scheduler.Target, authorization string) foundResponse {
	ctx, cancel := context.WithTimeout(ctx, c.cfg.TokenizeTimeout)
	defer cancel()
	found := make(chan foundResponse, len(targets))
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
				text, err := t.Engine.API(authorization).Fetch(ctx, request.ResponsesPath+"/"+id, nil)
				if err == nil {
					var s scan.Response
					s.Write(text)
					found <- foundResponse{t.Engine, usageOf(&s)}
				}
				if err == nil || engineapi.StatusOf(err) == http.StatusUnauthorized {
					cancel()
				}
			})
		}
	}
	lookups.Wait()
	if len(found) == 0 {
		return foundResponse{}
	}
	return <-found
}
