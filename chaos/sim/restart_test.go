package sim

import (
	"bytes"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/testtier"
	"github.com/kvcluster/kvcluster/cluster/replication/wire"
)

// loseRPC drops the next request of a method between any two nodes, or else its response. The result reports
// whether that has happened. Package link documents the offsets.
func (w *world) loseRPC(method string, response bool) (lost func() bool) {
	const kindAt, request, reply = 3, 7, 8
	var mu sync.Mutex
	var id []byte // the caller's boot ID and the RPC's ID
	done := false
	drop := func(m []byte) bool {
		mu.Lock()
		defer mu.Unlock()
		switch {
		case done:
			return false
		case id == nil && m[kindAt] == request && bytes.HasPrefix(m[33:], []byte(method)):
			id, done = slices.Clone(m[8:24]), !response
		case id != nil && m[kindAt] == reply:
			done = bytes.Equal(m[8:24], id)
		}
		return done
	}
	for _, from := range w.nodeNames() {
		for _, to := range w.nodeNames() {
			w.net.mem.SetMeshFault(from, to, func(m []byte) []time.Duration {
				if drop(m) {
					return nil
				}
				return w.net.onLink(pair{from, to})
			})
		}
	}
	return func() bool {
		mu.Lock()
		defer mu.Unlock()
		return done
	}
}

// A killed node is ready again and takes a stream back without waiting for an RPC's timeout, even if one
// message is lost. A resync fetches a dump, and a handover peeks.
func TestRestartWaitsForNoTimeout(t *testing.T) {
	testtier.System.Require(t)
	t.Parallel()
	const readyWithin, streamWithin = 2 * time.Second, 4 * time.Second // streams are rebalanced every 2 s
	for name, c := range map[string]struct {
		method   string
		response bool
	}{
		"no loss":       {},
		"dump request":  {wire.MethodDump, false},
		"dump response": {wire.MethodDump, true},
		"peek request":  {wire.MethodPeek, false},
		"peek response": {wire.MethodPeek, true},
	} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, Config{Seed: 1, Nodes: 3, Engines: 7, Partitions: 4, Replicas: 2, Relays: true, Log: testLog()}, false, func(w *world) {
				n := w.which(func(n *node) bool { return !n.leads.Load() })[0]
				n.kill()
				w.traffic(detect + time.Second)
				w.within(endsWithin, func() string { return unless(n.gone, n.name+" does not end") })
				lost := func() bool { return true }
				if c.method != "" {
					lost = w.loseRPC(c.method, c.response)
				}
				began := time.Now()
				w.restart(n)
				w.within(readyWithin, func() string { return unless(n.ready(), n.name+" is not ready") })
				w.within(streamWithin, func() string {
					for _, a := range w.view().AllAssignments() {
						if a.Node == n.name && a.Handover.ID == 0 {
							return ""
						}
					}
					return n.name + " ingests no stream"
				})
				for _, e := range w.engines {
					if e.failedOver.After(began) {
						w.fail("the handover of %s became a failover", e.id)
					}
				}
				if !lost() {
					w.fail("no message was lost")
				}
			})
		})
	}
}
