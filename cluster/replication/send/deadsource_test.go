package send

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvcluster/kvcluster/cluster/internal/buffers"
)

// unresponsiveLinks are Links whose RPCs never get a response.
type unresponsiveLinks struct{ Links }

func (unresponsiveLinks) Call(ctx context.Context, _, _ string, _ []byte) ([]byte, error) {
	<-ctx.Done()
	return nil, ctx.Err()
}

// A resync abandons a source that dies or restarts. It waits for a source that already appeared dead when it
// was chosen, because there was no other.
func TestSourceDies(t *testing.T) {
	const dies, callTimeout = time.Second, 10 * time.Second
	for _, c := range []struct {
		name     string
		alive    bool // the source's initial state
		restarts bool // its session ends while it appears alive
		took     time.Duration
	}{
		{"dies", true, false, dies + alivePollInterval},
		{"seemed dead", false, false, callTimeout},
		{"restarts", true, true, dies + alivePollInterval},
		{"seemed dead and restarts", false, true, dies + alivePollInterval},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var alive atomic.Bool
				alive.Store(c.alive)
				p := newFixture(t, func(cfg *Config) {
					cfg.CallTimeout, cfg.Links = callTimeout, unresponsiveLinks{cfg.Links}
					cfg.Alive = func(string) bool { return alive.Load() }
				})
				began := time.Now()
				rs := &resync{memory: new(buffers.Pool).Open(buffers.Resync), f: p.fan, from: fromPeer, at: p.fan.peers.get("b"), fenced: &session{}}
				time.AfterFunc(dies, func() {
					alive.Store(c.restarts)
					rs.fenced.broken.Store(c.restarts)
				})
				if _, err := rs.fetch(t.Context()); err == nil {
					t.Error("a dump came from nowhere")
				}
				if took := time.Since(began); took > c.took || took < min(c.took, dies) {
					t.Errorf("it took %v, want %v", took, c.took)
				}
			})
		})
	}
}
