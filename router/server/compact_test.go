package server

import (
	"fmt"
	"math/rand/v2"
	"net/http/httptest"
	"reflect"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

func (f *fixture) client() *client.Client {
	server := httptest.NewServer(f.router.Handler())
	f.t.Cleanup(server.Close)
	c, err := client.New(server.URL, time.Minute)
	if err != nil {
		f.t.Fatal(err)
	}
	return c
}

// byWorker reduces compact scores to what JSON reports.
func byWorker(s *api.RankScores) map[string]api.Score {
	out := map[string]api.Score{}
	for _, run := range s.Runs {
		for _, id := range s.Table.Ranks[run.First:run.End] {
			w := out[string(id.Instance)]
			if w.DP == nil {
				w.DP = map[string]uint64{}
			}
			w.GPU, w.CPU, w.Disk = max(w.GPU, run.GPU), max(w.CPU, run.CPU), max(w.Disk, run.Disk)
			w.Longest, w.DP[fmt.Sprint(id.Rank)] = w.Disk, run.GPU
			out[string(id.Instance)] = w
		}
	}
	return out
}

func TestCompactScoresEqualJSONWhileWorkersChange(t *testing.T) {
	f, random := setup(t, Config{}), rand.New(rand.NewPCG(3, 3))
	c, prompt, ranks := f.client(), []uint64{1, 2, 3, 4, 5, 6}, map[string]int{}
	f.register("stays", 0)
	var table *api.RankTable
	for range 200 {
		worker, changed := strconv.Itoa(random.IntN(12)), true
		switch n := ranks[worker]; {
		case n == 0 || random.IntN(8) == 0:
			f.register(worker, n)
			ranks[worker]++
		case random.IntN(12) == 0:
			f.mustPost("/unregister", `{"model_name":"m","instance_id":`+worker+`}`, 200)
			delete(ranks, worker)
		default:
			changed = false
			f.fake.hold(worker, uint32(random.IntN(n)), indexer.Tier(random.IntN(indexer.NumTiers)), 0, prompt[:1+random.IntN(len(prompt))]...)
		}
		f.fake.lacks = Completeness{Partial: random.IntN(4) == 0, Stale: random.IntN(4) == 0}
		q := client.Query{Model: "m", Hashes: prompt, TopK: random.IntN(2) * 3}
		full, err := c.Query(t.Context(), q)
		if err != nil {
			t.Fatal(err)
		}
		compact, err := c.QueryRanks(t.Context(), q)
		if err != nil {
			t.Fatal(err)
		}
		if got := byWorker(compact); !reflect.DeepEqual(got, full.Instances) || compact.Partial != full.Partial || compact.Stale != full.Stale {
			t.Fatalf("compact %+v: %v\nJSON: %+v", compact, got, full)
		}
		if (compact.Table != table) != changed {
			t.Fatalf("the ranks changed: %v; the table changed: %v", changed, !changed)
		}
		table = compact.Table
	}
}

func TestCompactScoresOfASharedPrefixDoNotGrowWithTheFleet(t *testing.T) {
	f := setup(t, Config{})
	for i := range 300 {
		f.register(strconv.Itoa(i), 0)
		f.fake.hold(strconv.Itoa(i), 0, indexer.Device, 0, 1)
	}
	f.fake.hold("77", 0, indexer.Device, 0, 1, 2)
	request := func(table uint64) []byte {
		return []byte(f.do("POST", "/query_by_hash", "application/json", `{"model_name":"m","block_hashes":[1,2]}`,
			"Accept", api.CompactScores, api.RankTableHeader, fmt.Sprint(table)).body)
	}
	first, err := api.ParseCompactScores(request(0), nil)
	if err != nil {
		t.Fatal(err)
	}
	if size := len(request(first.Table.ID)); size > 32 || len(first.Runs) != 3 {
		t.Errorf("%d bytes for the runs %v", size, first.Runs)
	}
}

func TestRoutingViewIsSentOnlyWhenItChanges(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := setup(t, Config{})
		f.register("a", 0)
		stream, tag := f.fake.stream("a", 0), ""
		poll := func(status int, part string) {
			t.Helper()
			a := f.do("GET", "/workers?view=routing&routing_group=default", "", "", "If-None-Match", tag)
			if tag = a.header.Get("ETag"); a.status != status || !strings.Contains(a.body, part) || strings.Contains(a.body, "batches") {
				t.Errorf("%d %s; want %d with %s", a.status, a.body, status, part)
			}
		}
		poll(200, `"status":"active"`)
		stream.Batches, stream.State = 9, StreamCatchingUp
		f.mustPost("/register", `{"instance_id":"x","endpoint":"tcp://h:1","model_name":"m","block_size":4,"routing_group":"other"}`, 201)
		poll(304, "")
		f.register("a", 1)
		poll(200, `"1":{`)
		stream.State, stream.LastError = StreamPending, "refused"
		time.Sleep(stateAgePerRank)
		poll(200, `"status":"pending","last_error":"refused"`)
		poll(304, "")
		stream.Resets = 2
		time.Sleep(stateAgePerRank)
		poll(200, `"clears":2`)
		f.get("/workers?view=all").want(t, 400, `{"error":"invalid view \"all\": expected routing, or omit it"}`)
	})
}

func TestRoutersLearnOfAClear(t *testing.T) {
	f := setup(t, Config{})
	f.register("a", 0)
	c := f.client()
	var list *client.WorkerList
	for clears := range uint64(3) {
		f.fake.stream("a", 0).Resets = clears
		f.router.streamHealth = streamHealthCache{}
		var err error
		if list, err = c.RoutingWorkers(t.Context(), "", list); err != nil {
			t.Fatal(err)
		}
		if got := list.Workers[0].Listeners["0"].Clears; got != clears {
			t.Errorf("%d clears, want %d", got, clears)
		}
	}
	f.fake.stream("a", 0).Held[indexer.Device] = 1
	f.router.streamHealth = streamHealthCache{}
	if list, err := c.RoutingWorkers(t.Context(), "", list); err != nil || list.Workers[0].Listeners["0"].Clears != 0 {
		t.Errorf("a rank that has stored a block since: %+v, %v", list, err)
	}
}

func TestRoutingViewFollowsThePrefixStep(t *testing.T) {
	f := setup(t, Config{})
	f.register("a", 0)
	c := f.client()
	var list *client.WorkerList
	want := func(when string, blocks uint32) {
		t.Helper()
		f.router.streamHealth = streamHealthCache{}
		var err error
		if list, err = c.RoutingWorkers(t.Context(), "", list); err != nil {
			t.Fatal(err)
		}
		if w := list.Workers[len(list.Workers)-1]; w.PrefixStep != blocks*w.BlockSize {
			t.Errorf("%s: step %d, want %d blocks", when, w.PrefixStep, blocks)
		}
	}
	learn := func(traits catalog.Traits) {
		f.fake.index++
		if err := f.fake.catalog.Learn(f.fake.index, f.fake.View().Groups()[0].ID, traits); err != nil {
			t.Fatal(err)
		}
	}
	want("plain", 1)
	learn(catalog.Traits{Chunk: 512, MinLoad: 8})
	want("with chunks", 520)
	learn(catalog.Traits{Hybrid: true})
	want("hybrid, without a report", 0)
	stream := f.fake.stream("a", 0)
	stream.Held[indexer.Device] = 9
	want("hybrid, on the device", 520)
	stream.Held[indexer.Host] = 1
	want("hybrid, in host memory", 0)
}

func TestRoutingWorkersReturnsTheSameListUntilItChanges(t *testing.T) {
	f := setup(t, Config{})
	c := f.client()
	var last *client.WorkerList
	for i := range 3 {
		f.register(strconv.Itoa(i), 0)
		list, err := c.RoutingWorkers(t.Context(), "", last)
		if err != nil || len(list.Workers) != i+1 {
			t.Fatalf("%+v, %v", list, err)
		}
		if last, err = c.RoutingWorkers(t.Context(), "", list); last != list {
			t.Fatalf("unchanged: %+v, %v", last, err)
		}
	}
}
