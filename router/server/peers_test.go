package server

import (
	"context"
	"maps"
	"net/http"
	"net/http/httptest"
	"slices"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/router/server/internal/query"
)

func TestPeerDumpIsCreditedAsStaleUntilConfirmed(t *testing.T) {
	peer := setup(t, Config{})
	peer.register("1", 0)
	peer.fake.hold("1", 0, indexer.Device, 0, 7, 8)
	peer.fake.hold("1", 0, indexer.Host, 2, 7, 8, 9)
	broken, healthy := httptest.NewServer(http.NotFoundHandler()), httptest.NewServer(peer.router.Handler())
	defer broken.Close()
	defer healthy.Close()

	f := setup(t, Config{Peers: []string{broken.URL, healthy.URL + "/"}})
	f.register("1", 0)
	f.register("2", 0)
	f.router.hints.Store(new(f.router.loadHints(t.Context())))
	query := func(more string) response {
		return f.post("/query_by_hash", `{"model_name":"m","block_hashes":[7,8,9,10]`+more+`}`)
	}
	const scores = `{"scores":{"1":{"0":8}},"frequencies":[],"instances":{"1":{"longest_matched":12,"gpu":8,"dp":{"0":8},"cpu":12,"disk":12}}`
	for _, confirm := range []func(){
		func() { f.fake.hold("1", 0, indexer.Device, 0, 7, 8) },
		func() { f.fake.hold("1", 0, indexer.Host, 2, 7, 8, 9) },
	} {
		a := query("")
		if a.want(t, 200, scores+`,"stale":true}`); a.header.Get("X-Kvcluster-Stale") == "" {
			t.Error("no stale header")
		}
		query(`,"candidates":[2]`).want(t, 200, `{"scores":{},"frequencies":[],"instances":{}}`)
		confirm()
	}
	query("").want(t, 200, scores+"}")

	f.router.cfg.PeerHintTTL = time.Millisecond
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	if f.router.recoverFromPeers(ctx); f.router.hints.Load() != nil || ctx.Err() != nil {
		t.Error("the dump outlived its TTL")
	}
}

func TestHintsEndWithACompleteHistoryOrARestart(t *testing.T) {
	streams := []StreamStatus{
		{Rank: 0, Incarnation: 5, Incarnations: 1, Sequence: 900, Batches: 100},
		{Rank: 1, Incarnation: 6, Incarnations: 1, Sequence: 99, Batches: 100},
		{Rank: 2, Incarnation: 7, Incarnations: 2, Sequence: 900, Batches: 100},
		{Rank: 3, Incarnation: 8, Incarnations: 1, Sequence: -1},
	}
	hints, incarnations := query.Hints{}, map[query.RankID]uint64{}
	for rank := range uint32(5) {
		hints[query.RankID{Rank: rank}] = &query.PeerRank{}
	}
	for _, want := range [][]uint32{{0, 3, 4}, {0, 4}} {
		hints = usefulHints(hints, streams, incarnations)
		var got []uint32
		for id := range maps.Keys(hints) {
			got = append(got, id.Rank)
		}
		if slices.Sort(got); !slices.Equal(got, want) {
			t.Errorf("ranks with hints: %v, want %v", got, want)
		}
		streams[3].Incarnation = 9 // registered again
	}
}
