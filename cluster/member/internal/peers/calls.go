package peers

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/kvcluster/kvcluster/cluster/replication/wire"
	"github.com/kvcluster/kvcluster/transport/link"
)

// NotifyTimeout is how long a request of Notify may take.
const NotifyTimeout = 3500 * time.Millisecond

// Handle registers the handler of an RPC method.
func (d *Directory) Handle(method string, handler link.CallHandler) {
	d.handlers.Store(method, handler)
	d.deps.Hub.Handle(method, handler)
}

// Call makes an RPC to a node. If that is this node, it calls the handler directly.
func (d *Directory) Call(ctx context.Context, name, method string, req []byte) ([]byte, error) {
	if name != d.Self() {
		return d.deps.Hub.Call(ctx, name, method, req)
	}
	handler, ok := d.handlers.Load(method)
	if !ok {
		return nil, fmt.Errorf("call %s: %w", method, link.ErrMethod)
	}
	return handler.(link.CallHandler)(ctx, name, req)
}

// Caller returns a function for RPCs to one node.
func (d *Directory) Caller(name string) wire.Caller {
	return func(ctx context.Context, method string, req []byte) ([]byte, error) {
		return d.Call(ctx, name, method, req)
	}
}

// Notify sends a request to another node. It does not wait, and ignores the response.
func (d *Directory) Notify(name, method string, req []byte) {
	cancel := d.deps.Hub.Ask(name, method, NotifyTimeout, req, func([]byte, error) {})
	time.AfterFunc(NotifyTimeout, func() { cancel(context.DeadlineExceeded) })
}

// AskAll runs ask for all nodes at once, and returns the successful results by name. ask must have a deadline.
func AskAll[T any](names []string, ask func(name string) (T, error)) map[string]T {
	results := map[string]T{}
	var mu sync.Mutex
	var calls sync.WaitGroup
	for _, name := range names {
		calls.Go(func() {
			result, err := ask(name)
			if err != nil {
				return
			}
			mu.Lock()
			defer mu.Unlock()
			results[name] = result
		})
	}
	calls.Wait()
	return results
}
