package routing

import (
	"context"
	"hash/maphash"
	"net/http"
	"regexp"
	"sync"

	"github.com/kvcluster/kvcluster/cmd/internal/routing/engineapi"
	"github.com/kvcluster/kvcluster/cmd/internal/routing/recent"
)

const (
	maxResponseOwners = 1 << 17
	// maxLookups bounds the concurrent calls that search the engines for stored responses.
	maxLookups = 64
)

var responseIDSyntax = regexp.MustCompile(`^\w[\w.:-]{0,127}$`)

// ValidResponseID reports whether an ID is one plain path segment, which cannot lead to
// another route of an engine.
func ValidResponseID(id string) bool { return responseIDSyntax.MatchString(id) }

// responseOwners remembers which rank stores a response of the Responses API.
type responseOwners struct {
	seed    maphash.Seed
	lookups chan struct{}
	mu      *sync.Mutex
	owners  *recent.Map[uint64, targetKey]
}

func newResponseOwners() responseOwners {
	return responseOwners{maphash.MakeSeed(), make(chan struct{}, maxLookups), new(sync.Mutex), recent.New[uint64, targetKey](maxResponseOwners)}
}

func (o responseOwners) put(id string, owner targetKey) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.owners.Put(maphash.String(o.seed, id), owner)
}

func (o responseOwners) get(id string) (targetKey, bool) {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.owners.Get(maphash.String(o.seed, id))
}

// responseOwner returns the targets that can continue a stored response, or nil. A response
// that passed through another replica, or before a restart, is looked up at the engines.
func (c *Core) responseOwner(ctx context.Context, id string, targets []*target, authorization string) []*target {
	if !ValidResponseID(id) {
		return nil
	}
	if key, ok := c.responses.get(id); ok {
		if owner := filter(targets, func(t *target) bool { return t.targetKey == key }); len(owner) > 0 {
			return owner
		}
	}
	ctx, cancel := context.WithTimeout(ctx, c.cfg.TokenizeTimeout)
	defer cancel()
	found, asked := make(chan *engine, len(targets)), map[*engine]bool{}
	var lookups sync.WaitGroup
	for _, t := range targets {
		if asked[t.engine] || t.engine.frozen.Load() {
			continue
		}
		asked[t.engine] = true
		select {
		case <-ctx.Done():
		case c.responses.lookups <- struct{}{}:
			lookups.Go(func() {
				defer func() { <-c.responses.lookups }()
				err := c.api(t.engine, authorization).Check(ctx, ResponsesPath+"/"+id, nil)
				if err == nil {
					found <- t.engine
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
	e := <-found
	return filter(targets, func(t *target) bool { return t.engine == e })
}
