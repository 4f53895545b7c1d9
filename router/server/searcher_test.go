package server

import (
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/blockhash"
	"github.com/kvcluster/kvcluster/router/server/internal/gate"
)

// remoteCluster has searchers whose matches wait for another node.
type remoteCluster struct {
	*fakeCluster
	requested, responded chan struct{}
}

type remoteSearcher struct {
	Searcher
	cluster *remoteCluster
	onWait  func()
}

func (c *remoteCluster) NewSearcher() Searcher {
	return &remoteSearcher{Searcher: c.fakeCluster.NewSearcher(), cluster: c}
}

func (s *remoteSearcher) OnWait(fn func()) { s.onWait = fn }

func (s *remoteSearcher) ScoreSets(reads []indexer.Read, out []indexer.Sets) {
	s.onWait()
	s.onWait() // as for a second RPC
	s.cluster.requested <- struct{}{}
	<-s.cluster.responded
	s.Searcher.ScoreSets(reads, out)
}

func TestWaitingQueriesHoldNoSlotUpToALimit(t *testing.T) {
	c := &remoteCluster{newFake(), make(chan struct{}, gate.MaxAway+1), make(chan struct{})}
	f := &fixture{t, c.fakeCluster, New(Config{MaxConcurrentQueries: 1, QueueTimeout: time.Millisecond}, c, slog.New(slog.DiscardHandler))}
	f.register("1", 0)
	c.hold("1", 0, indexer.Device, 0, blockhash.AppendTokens(nil, []uint32{1, 2, 3, 4}, 4, blockhash.Seed)...)
	var queries sync.WaitGroup
	for i := range gate.MaxAway + 1 {
		queries.Go(func() { // later prompts reuse the memory of earlier ones
			a := f.post("/query", fmt.Sprintf(`{"model_name":"m","token_ids":[1,2,3,%d]}`, 4+i%2))
			if a.status != 200 || strings.Contains(a.body, `"1":{"0":4}`) != (i%2 == 0) {
				t.Errorf("query %d: %d %s", i, a.status, a.body)
				c.requested <- struct{}{}
			}
		})
		<-c.requested
	}
	f.mustPost("/query", `{"model_name":"m","token_ids":[1,2,3,4]}`, 503)
	close(c.responded)
	queries.Wait()
	if err := f.router.Close(); err != nil || c.live != 0 {
		t.Errorf("close: %v, %d searchers left open", err, c.live)
	}
}
