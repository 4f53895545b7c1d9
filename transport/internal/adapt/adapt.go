// Package adapt completes the handler of a socket once, when the socket opens. A node's own handlers are complete.
package adapt

import "github.com/kvcluster/kvcluster/transport"

// Hooks are the optional methods of a handler. Those that it lacks do nothing.
type Hooks struct {
	transport.PongHandler
	transport.OversizeHandler
	transport.FailureHandler
	transport.Prefetcher
	transport.ReplayLimiter
}

// HooksOf returns the hooks of a SubscribeHandler or a ReplayHandler.
func HooksOf(handler any) Hooks {
	return Hooks{
		PongHandler:     or[transport.PongHandler](handler, absent{}),
		OversizeHandler: or[transport.OversizeHandler](handler, absent{}),
		FailureHandler:  or[transport.FailureHandler](handler, absent{}),
		Prefetcher:      or[transport.Prefetcher](handler, absent{}),
		ReplayLimiter:   or[transport.ReplayLimiter](handler, absent{}),
	}
}

func or[T any](handler any, substitute T) T {
	if own, ok := handler.(T); ok {
		return own
	}
	return substitute
}

type absent struct{}

func (absent) OnPong(bool)                {}
func (absent) OnOversize([][]byte, int64) {}
func (absent) OnConnectFailure(error)     {}
func (absent) Prefetch(int)               {}
func (absent) MaxMessage() int64          { return 0 }
