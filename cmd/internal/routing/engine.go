package routing

import (
	"context"
	"net/netip"
	"net/url"
	"slices"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/cmd/internal/routing/engineapi"
)

// engine is one HTTP server. It persists across refreshes of the fleet.
type engine struct {
	// Guarded by Core.mu.
	health    health        // worsen it only through ailing
	wellRanks []*rankState  // those whose wellWith may be this engine
	requests  int           // in flight, on all its ranks
	probing   chan struct{} // closed when the probe under way ends; nil = none
	probed    time.Duration // when the last probe began
	listed    time.Duration // when the last read of its models began
	listing   bool          // its models are being read
	deep      bool          // SGLang's /health is being asked

	url           *url.URL
	tokenizerOnly bool
	ctx           context.Context // ends when it leaves the fleet
	stop          context.CancelFunc

	answered moment // its last output or passed probe
	cards    atomic.Pointer[[]engineapi.Model]
	address  atomic.Pointer[netip.AddrPort] // nil until a host name has been resolved
	frozen   atomic.Bool                    // the last probe timed out
	noReady  atomic.Bool                    // an SGLang without /ready
	deepFail atomic.Bool                    // its last /health failed
	traits   tokenizerTraits
}

// moment is a value of Core.now that needs no lock.
type moment struct{ atomic.Int64 }

func (m *moment) get() time.Duration    { return time.Duration(m.Load()) }
func (m *moment) set(now time.Duration) { m.Store(int64(now)) }

func newEngine(u *url.URL) *engine {
	e := &engine{url: u}
	e.cards.Store(new([]engineapi.Model))
	if address, err := netip.ParseAddrPort(u.Host); err == nil {
		e.address.Store(&address)
	}
	return e
}

func (e *engine) models() []engineapi.Model { return *e.cards.Load() }

func (e *engine) lists(name string) bool {
	return slices.ContainsFunc(e.models(), func(m engineapi.Model) bool { return m.ID == name })
}

// baseModel returns the first listed model that is not an adapter.
func (e *engine) baseModel() engineapi.Model {
	for _, m := range e.models() {
		if m.Parent == "" {
			return m
		}
	}
	return engineapi.Model{}
}

func (e *engine) isSGLang() bool { return e.baseModel().Owner == "sglang" }
