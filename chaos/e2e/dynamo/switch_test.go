package dynamo

import (
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/vmihailenco/msgpack/v5"

	"github.com/kvcluster/kvcluster/chaos/mock/mockdynamo"
	"github.com/kvcluster/kvcluster/router/dynamo"
	"github.com/kvcluster/kvcluster/router/dynamo/registry"
	plane "github.com/kvcluster/kvcluster/transport/dynamo"
)

// mockIndexer stands for Dynamo's own.
type mockIndexer struct {
	*mockPort
	target string
	mute   atomic.Bool  // it reads requests, and sends no response
	blocks atomic.Int32 // the score of worker 1 for any prompt; negative = it refuses the model
}

func newIndexer(t *testing.T, root string, endpoints ...string) *mockIndexer {
	return newIndexerWithID(t, root, 7, endpoints...)
}

func newIndexerWithID(t *testing.T, root string, id int, endpoints ...string) *mockIndexer {
	l := newPort(t, "127.0.0.1:0")
	x := &mockIndexer{mockPort: l, target: fmt.Sprintf("%s/%x/%s", l.Addr(), id, plane.QueryEndpoint)}
	server := plane.Server{OnError: func(error) {}, Handle: func(dst []byte, _ plane.Request) []byte {
		if x.blocks.Load() < 0 {
			refusal, _ := msgpack.Marshal(map[string]string{"Error": "not registered"})
			return refusal
		}
		var scores plane.Scores
		scores.Add([]plane.Rank{plane.NewRank(1, 0)}, [4]uint32{uint32(x.blocks.Load())})
		return scores.Append(dst)
	}}
	server.MayRespond = func(netip.Addr) error {
		if x.mute.Load() {
			return errors.New("no route to the caller")
		}
		return nil
	}
	go server.Serve(t.Context(), x)
	for _, endpoint := range append(endpoints, plane.QueryEndpoint) {
		must(t, mockdynamo.Write(root, map[string]map[string]any{fmt.Sprintf("instances/dynamo/backend/%s/%x", endpoint, id): {
			"type": "Endpoint", "namespace": "dynamo", "component": "backend", "endpoint": endpoint, "instance_id": id, "transport": map[string]any{"tcp": x.target},
		}}))
	}
	return x
}

func (f mockQueryServer) awaitReadiness(status int, text string) {
	f.t.Helper()
	f.awaitPage("/ready", status, text)
}

func (f mockQueryServer) awaitPage(path string, status int, text string) {
	f.t.Helper()
	await(f.t, path, func() error {
		w := httptest.NewRecorder()
		f.monitoring.ServeHTTP(w, httptest.NewRequest(http.MethodGet, path, nil))
		return expect(fmt.Sprint(w.Code, " ", w.Body), w.Code == status && strings.Contains(w.Body.String(), text), true)
	})
}

func recordNames(root string) string {
	paths, _ := filepath.Glob(root + "/v1/instances/*kv%5Findexer%5Fquery*")
	return fmt.Sprint(paths)
}

// checkSwitch requires that the output or the error of a switch has some texts.
func checkSwitch(t *testing.T, root string, s dynamo.Switch, texts ...string) {
	t.Helper()
	var out strings.Builder
	s.Out, s.Serves = &out, func(string) bool { return true }
	err := s.Run(t.Context(), registry.NewFiles(root))
	for _, want := range texts {
		if !strings.Contains(fmt.Sprint(&out, err), want) {
			t.Fatalf("got %q and %v, want %q", &out, err, want)
		}
	}
}

func TestArrivalWaitsForTheCaches(t *testing.T) {
	t.Parallel()
	root, server := t.TempDir(), startNode(t, 0)
	w, theirs := newWorker(t, t.TempDir(), "dynamo", mockdynamo.Identity{Worker: 1, Publisher: 11}), newIndexer(t, root)
	w.Record(store(1, 0, 5))
	asked, built := make(chan struct{}), make(chan struct{})
	begin, finish := sync.OnceFunc(func() { close(asked) }), sync.OnceFunc(func() { close(built) })
	slow, stop, err := mockdynamo.Serve("127.0.0.1", func(dst []byte, r plane.Request) []byte { begin(); <-built; return w.Recover(dst, r.Body) })
	must(t, err)
	defer stop()
	defer finish()
	w.listing.Recovery = slow
	must(t, mockdynamo.Write(root, w.listing.Records()))

	f := runQueryServer(t, root, server, 0)
	<-asked
	time.Sleep(1500 * time.Millisecond) // the nodes are polled every second
	f.awaitReadiness(http.StatusServiceUnavailable, "0 of 1 ranks are loaded")
	awaitAnnounced(t, root, theirs.target)
	checkSwitch(t, root, dynamo.Switch{}, "has not loaded")
	finish()
	f.awaitReadiness(http.StatusOK, "")
	must(t, expect("the first scores", fmt.Sprint(ask(t, f.target("dynamo"), model, chain(1, 9))), fmt.Sprint(device(1, 5))))
	awaitAnnounced(t, root, theirs.target, f.target("dynamo"))
}

func TestIndexerWithoutEventsIsLeftAlone(t *testing.T) {
	t.Parallel()
	root, server := t.TempDir(), startNode(t, 0)
	newWorker(t, root, "dynamo", mockdynamo.Identity{Worker: 1, Publisher: 11})
	theirs := newIndexer(t, root, "kv_indexer_record_routing_decision")
	f := runQueryServer(t, root, server, 0)
	f.awaitReadiness(http.StatusServiceUnavailable, "--no-router-kv-events")
	checkSwitch(t, root, dynamo.Switch{Force: true}, "--no-router-kv-events")
	newWorker(t, root, "other", mockdynamo.Identity{Worker: 2, Publisher: 12})
	awaitAnnounced(t, root, theirs.target, f.target("other"))
	must(t, os.Rename(root+"/v1/instances", root+"/expired")) // it could not restart beside a query server
	awaitAnnounced(t, root, f.target("other"))
}

func TestStopsAndSwitchesRemoveNoRecord(t *testing.T) {
	t.Parallel()
	root, server := t.TempDir(), startNode(t, 0)
	newWorker(t, root, "dynamo", mockdynamo.Identity{Worker: 1, Publisher: 11}).Record(store(1, 0, 3), store(1, 3, 5))
	checkSwitch(t, root, dynamo.Switch{Back: true}, "no indexer of Dynamo runs")
	theirs := newIndexer(t, root)
	checkSwitch(t, root, dynamo.Switch{}, "start kvcluster dynamo")
	a := runQueryServer(t, root, server, 0)
	awaitAnnounced(t, root, theirs.target, a.target("dynamo"))
	a.awaitReadiness(http.StatusOK, "")
	names := recordNames(root)
	leadTo := func(targets ...string) {
		t.Helper()
		awaitAnnounced(t, root, targets...)
		must(t, expect("records", recordNames(root), names))
	}
	a.stop()
	leadTo(theirs.target, theirs.target)
	a = runQueryServer(t, root, server, 0)
	leadTo(theirs.target, a.target("dynamo"))

	theirs.blocks.Store(5)
	checkSwitch(t, root, dynamo.Switch{DryRun: true}, "1 of 1 cached prompts have equal scores; of their 5 blocks, kvcluster finds 5 and Dynamo's indexer 5",
		"kvcluster receives 1 in 2 queries now")
	leadTo(theirs.target, a.target("dynamo"))
	checkSwitch(t, root, dynamo.Switch{}, "You can stop Dynamo's indexer")
	leadTo(a.target("dynamo"), a.target("dynamo"))
	b := runQueryServer(t, root, server, 0)
	leadTo(a.target("dynamo"), b.target("dynamo"))
	a.stop()
	leadTo(b.target("dynamo"), b.target("dynamo"))

	theirs.blocks.Store(2)
	checkSwitch(t, root, dynamo.Switch{Back: true}, "would fall")
	leadTo(b.target("dynamo"), b.target("dynamo"))
	checkSwitch(t, root, dynamo.Switch{Back: true, Force: true, Drain: time.Second}, "You can stop kvcluster dynamo")
	b.awaitReadiness(http.StatusServiceUnavailable, "was switched to Dynamo's indexer")
	b.awaitPage("/ready?standby=true", http.StatusOK, "standby")
	leadTo(theirs.target, theirs.target)

	theirs.accepted.Store(0)
	await(t, "the query server watches it", func() error { return expect("pinged", theirs.accepted.Load() > 1, true) })
	theirs.Close()
	awaitStatus(t, server, criticalProblems, "refuses connections")
	leadTo(theirs.target, theirs.target)
	must(t, os.Rename(root+"/v1/instances", root+"/expired"))
	awaitAnnounced(t, root, b.target("dynamo"))
}

// Dynamo's indexer may take the name of an adapter for that of its model.
func TestNoSwitchToAnIndexerThatLacksAModel(t *testing.T) {
	t.Parallel()
	root, server := t.TempDir(), startNode(t, 0)
	newWorker(t, root, "dynamo", mockdynamo.Identity{Worker: 1, Publisher: 11})
	theirs := newIndexer(t, root)
	theirs.blocks.Store(-1)
	f := runQueryServer(t, root, server, 0)
	f.awaitReadiness(http.StatusOK, "")
	checkSwitch(t, root, dynamo.Switch{Back: true, Force: true, Wait: time.Hour}, `does not serve the model "tiny"`)
	runFrontend(t, root)
	awaitAnnounced(t, root, f.target("dynamo"), f.target("dynamo"))
	checkSwitch(t, root, dynamo.Switch{Wait: time.Minute}, "You can stop Dynamo's indexer")
}

func TestDiscoveriesShareACluster(t *testing.T) {
	t.Parallel()
	server := startNode(t, 0)
	var workers []*mockWorker
	for i, namespace := range []string{"shop", "shop-eu", "shop"} {
		root, id := t.TempDir(), uint64(1+i)
		workers = append(workers, newWorker(t, root, namespace, mockdynamo.Identity{Worker: id, Publisher: id}))
		workers[i].Record(store(id, 0, 5))
		runQueryServer(t, root, server, 0).await(namespace, model, id, device(id, 5))
	}
	time.Sleep(5 * time.Second) // an unknown rank is noticed within 2 s, and confirmed by a list 1 s later
	for _, w := range workers {
		must(t, expect("dumps", w.Dumps(), 1))
	}
}
