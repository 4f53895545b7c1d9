package server

import (
	"fmt"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/router/server/servertest"
)

// TestContract runs the HTTP contract against fakeCluster. chaos/e2e runs it against a standalone
// node and a five-node cluster.
func TestContract(t *testing.T) {
	f := setup(t, Config{TestEndpoints: true})
	ports := map[streamKey]uint32{}
	servertest.Run(t, servertest.Site{
		Nodes: 1,
		Do: func(t testing.TB, _ int, r servertest.Request) servertest.Answer {
			a := f.do(r.Method, r.Path, r.ContentType, r.Body, r.Header[:]...)
			response := servertest.Answer{Status: a.status, Header: a.header, Body: a.body}
			checkAgainstSpec(t, r, response)
			return response
		},
		Endpoint: func(_ testing.TB, instance string, rank uint32) (string, string) {
			k := streamKey{instance, rank}
			if ports[k] == 0 {
				ports[k] = 5557 + uint32(len(ports))
				f.fake.stream(instance, rank).LastEvent = -1
			}
			return fmt.Sprint("tcp://127.0.0.1:", ports[k]), ""
		},
		Store: func(_ testing.TB, b servertest.Blocks) {
			f.fake.stream(b.Instance, b.Rank).LastEvent = time.Second
			f.fake.hold(b.Instance, b.Rank, b.Tier, b.From, b.Locals()...)
			if b.Bigram {
				g, _ := f.fake.rank(b.Instance, b.Rank)
				f.fake.bigram[g.ID] = true
			}
		},
		Remove: func(_ testing.TB, b servertest.Blocks) { f.fake.drop(b) },
	})
}

// drop removes blocks of a rank from one tier.
func (f *fakeCluster) drop(b servertest.Blocks) {
	f.mu.Lock()
	defer f.mu.Unlock()
	g, slot := f.rank(b.Instance, b.Rank)
	for i := b.From; i < b.To; i++ {
		k := heldKey{g.ID, slot, pathKey(b.Locals()[:i+1])}
		if f.held[k] &^= b.Tier.Mask(); f.held[k] == indexer.TierMask(0) {
			delete(f.held, k)
			f.evicted[k] = true
		}
	}
}
