package node

import (
	"context"
	"maps"
	"sync"
	"time"

	"github.com/kvcluster/kvcluster/router/api"
)

// peerLoadWait bounds the delay that a slow node adds to a status page. Its response still serves later requests.
const peerLoadWait = 100 * time.Millisecond

// peerLoads fetches the loads of other nodes on demand, and caches them. It is safe for concurrent use.
type peerLoads struct {
	// Fetch asks one node. It must return when ctx ends.
	Fetch func(ctx context.Context, name string) (api.NodeLoad, error)

	mu    sync.Mutex
	peers map[string]*peerLoad
}

type peerLoad struct {
	load            api.NodeLoad
	asked, received time.Time
	done            chan struct{} // closed when the latest request has ended
}

// Loads returns the loads of those nodes that have responded during the last loadWindow.
func (p *peerLoads) Loads(names []string) map[string]api.NodeLoad {
	ctx, cancel := context.WithTimeout(context.Background(), peerLoadWait)
	defer cancel()
	for _, done := range p.refresh(names) {
		select {
		case <-done:
		case <-ctx.Done():
		}
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	loads := map[string]api.NodeLoad{}
	for _, name := range names {
		if x := p.peers[name]; x != nil && time.Since(x.received) < loadWindow {
			loads[name] = x.load
		}
	}
	return loads
}

// refresh starts the requests that are due, and returns those that are worth waiting for.
func (p *peerLoads) refresh(names []string) (pending []chan struct{}) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.peers == nil {
		p.peers = map[string]*peerLoad{}
	}
	maps.DeleteFunc(p.peers, func(_ string, x *peerLoad) bool { return time.Since(x.asked) > loadWindow })
	for _, name := range names {
		if p.peers[name] == nil {
			p.peers[name] = &peerLoad{}
		}
		x := p.peers[name]
		if time.Since(x.asked) >= loadInterval {
			x.asked, x.done = time.Now(), make(chan struct{})
			go p.ask(name, x, x.done)
		}
		if time.Since(x.asked) < peerLoadWait {
			pending = append(pending, x.done)
		}
	}
	return pending
}

func (p *peerLoads) ask(name string, x *peerLoad, done chan struct{}) {
	defer close(done)
	ctx, cancel := context.WithTimeout(context.Background(), loadInterval)
	defer cancel()
	if load, err := p.Fetch(ctx, name); err == nil {
		p.mu.Lock()
		defer p.mu.Unlock()
		x.load, x.received = load, time.Now()
	}
}
