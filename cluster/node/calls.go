package node

import (
	"context"
	"math/rand/v2"
	"sync"

	"github.com/vmihailenco/msgpack/v5"

	"github.com/kvcluster/kvcluster/cluster/member"
	"github.com/kvcluster/kvcluster/cluster/state"
)

// somePeers returns at most n other members that are alive and staying, chosen at random.
func somePeers(m *member.Member, self string, n int) (names []string) {
	members := m.Node().View().Members
	for _, i := range rand.Perm(len(members)) {
		x := members[i]
		if len(names) < n && x.Name != self && x.Phase == state.Active && x.Stuck == "" && m.Alive(x.Name) {
			names = append(names, x.Name)
		}
	}
	return names
}

// callAll sends one msgpack request to several nodes at once. It returns the responses by
// node, without those that failed.
func callAll[T any](ctx context.Context, m *member.Member, peers []string, method string, request any) map[string]T {
	req, err := msgpack.Marshal(request)
	if err != nil {
		return nil
	}
	var mu sync.Mutex
	var wg sync.WaitGroup
	out := map[string]T{}
	for _, name := range peers {
		wg.Go(func() {
			var response T
			if raw, err := m.Call(ctx, name, method, req); err == nil && msgpack.Unmarshal(raw, &response) == nil {
				mu.Lock()
				defer mu.Unlock()
				out[name] = response
			}
		})
	}
	wg.Wait()
	return out
}

// background runs functions until the returned stop is called, which waits for them.
func background(ctx context.Context, fns ...func(context.Context)) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var wg sync.WaitGroup
	for _, fn := range fns {
		wg.Go(func() { fn(ctx) })
	}
	return func() {
		cancel()
		wg.Wait()
	}
}
