package dynamo

import (
	"bytes"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/mock/mockdynamo"
	"github.com/kvcluster/kvcluster/chaos/testtier"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/event"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/dynamo"
	plane "github.com/kvcluster/kvcluster/transport/dynamo"
)

// trial is a deployment with one cached prompt and Dynamo's indexer, and a node.
type trial struct {
	*testing.T
	root, node string
	worker     *mockWorker
	theirs     *mockIndexer
}

func newTrial(t *testing.T) trial {
	t.Parallel()
	d := trial{T: t, root: t.TempDir(), node: startNode(t, 0)}
	d.worker = newWorker(t, d.root, "dynamo", mockdynamo.Identity{Worker: 1, Publisher: 11})
	d.worker.Record(store(1, 0, 5))
	d.theirs = newIndexer(t, d.root)
	d.theirs.blocks.Store(5)
	return d
}

func (d trial) shadow() mockQueryServer {
	d.Helper()
	f := runShadow(d.T, d.root, d.node)
	f.awaitReadiness(http.StatusOK, "shadow")
	return f
}

func (d trial) switchOver() {
	d.Helper()
	checkSwitch(d.T, d.root, dynamo.Switch{Wait: time.Minute}, "kvcluster receives all queries.")
}

func (d trial) leadsTo(targets ...string) {
	d.Helper()
	awaitAnnounced(d.T, d.root, targets...)
}

// lose removes a bucket of the discovery.
func (d trial) lose(bucket string) {
	must(d.T, os.Rename(d.root+"/v1/"+bucket, d.TempDir()+"/lost"))
}

func TestShadowGetsNoQuery(t *testing.T) {
	d := newTrial(t)
	f := d.shadow()
	f.awaitPage("/metrics", http.StatusOK, `kvcluster_dynamo_role{role="shadow"} 1`)
	d.theirs.blocks.Store(3)
	checkSwitch(t, d.root, dynamo.Switch{DryRun: true}, "0 of 1 cached prompts", "confirm kvcluster for 1, Dynamo's indexer for 0",
		"Round trip to kvcluster", "Round trip to Dynamo's indexer", "Dynamo's indexer receives all queries now.", "The checks have passed")

	d.theirs.Close()
	time.Sleep(time.Second)
	d.leadsTo(d.theirs.target)
	d.lose("instances")
	f.awaitReadiness(http.StatusServiceUnavailable, "this is a shadow")
	f.awaitPage("/metrics", http.StatusOK, "kvcluster_dynamo_components_unserved 1")

	other := runQueryServer(t, d.root, d.node, 0)
	d.leadsTo(other.target("dynamo"))
	other.stop()
	d.leadsTo()
	d.switchOver()
	d.leadsTo(f.target("dynamo"))
}

func TestLastStopReturnsTheTraffic(t *testing.T) {
	d := newTrial(t)
	names := recordNames(d.root)
	f := d.shadow()
	d.switchOver()
	runFrontend(t, d.root)
	d.leadsTo(f.target("dynamo"))
	f.stop()
	d.leadsTo(d.theirs.target)
	must(t, expect("records", recordNames(d.root), names))
	for range 2 { // the first start adds a record, because it must be queried before it takes the only one
		f = runShadow(t, d.root, d.node)
		d.leadsTo(f.target("dynamo"), f.target("dynamo"))
		f.stop()
		d.leadsTo(d.theirs.target, d.theirs.target)
	}
	f = runShadow(t, d.root, d.node)
	d.leadsTo(f.target("dynamo"), f.target("dynamo"))
	second := runQueryServer(t, d.root, d.node, time.Second)
	d.leadsTo(f.target("dynamo"), second.target("dynamo"))
	go second.stop()
	second.awaitReadiness(http.StatusServiceUnavailable, "stopping")
	f.stop()
	d.leadsTo(d.theirs.target, d.theirs.target)
}

func TestWayBackOutlivesTheQueryServers(t *testing.T) {
	d := newTrial(t)
	names := recordNames(d.root)
	f := d.shadow()
	d.switchOver()
	f.crash()
	runFrontend(t, d.root)
	f = runShadow(t, d.root, d.node)
	d.leadsTo(f.target("dynamo"), f.target("dynamo"))
	f.crash()
	checkSwitch(t, d.root, dynamo.Switch{Back: true, DryRun: true}, "only Dynamo's indexer responds", "100 % go to an indexer that has failed")
	d.lose("instances")
	checkSwitch(t, d.root, dynamo.Switch{Back: true}, "Dynamo's indexer receives all queries.")
	d.shadow()
	d.leadsTo(d.theirs.target)
	must(t, expect("records", recordNames(d.root), names))
	stored, _ := filepath.Glob(d.root + "/v1/kvcluster/*")
	must(t, expect(fmt.Sprint("only the choice remains of ", stored), len(stored), 1))
}

// Dynamo's indexer renews only its own file, and the expiry of another would fail the queries that are open on it.
func TestRedirectedFileIsRenewed(t *testing.T) {
	testtier.System.Require(t)
	d := newTrial(t)
	f := runQueryServer(t, d.root, d.node, 0)
	d.leadsTo(d.theirs.target, f.target("dynamo"))
	checkSwitch(t, d.root, dynamo.Switch{Back: true, Wait: time.Minute}, "Dynamo's indexer receives all queries.")
	d.leadsTo(d.theirs.target, d.theirs.target)
	paths, _ := filepath.Glob(d.root + "/v1/instances/*kv%5Findexer%5Fquery*")
	renewedSince := func(since time.Time) (renewed int) {
		for _, path := range paths {
			info, err := os.Stat(path) // the mock dates its own file ahead
			if err == nil && info.ModTime().After(since) && info.ModTime().Before(time.Now()) {
				renewed++
			}
		}
		return renewed
	}
	since := time.Now().Add(2 * time.Second)
	await(t, "one file is renewed", func() error { return expect("files", renewedSince(since), 1) })
	d.theirs.Close()
	awaitStatus(t, d.node, criticalProblems, "has ended")
	since = time.Now()
	time.Sleep(2 * time.Second)
	must(t, expect("renewed files of an ended indexer", renewedSince(since), 0))
}

func TestRestartAtTheSameAddressAdoptsTheRecord(t *testing.T) {
	d := newTrial(t)
	f := d.shadow()
	d.switchOver()
	f.crash()
	f = runQueryServerAt(t, f.listener.Addr().String(), d.root, d.node, dynamo.Config{Shadow: true})
	f.awaitReadiness(http.StatusOK, "serving")
	f.stop()
	d.leadsTo(d.theirs.target)
}

func TestChoiceCoversOneDeploymentAndItsRollouts(t *testing.T) {
	d := newTrial(t)
	f := d.shadow()
	d.switchOver()
	newWorker(t, d.root, "other", mockdynamo.Identity{Worker: 2, Publisher: 12})
	newWorker(t, d.root, "dynamo-0123abcd", mockdynamo.Identity{Worker: 3, Publisher: 13})
	d.leadsTo(f.target("dynamo"), f.target("dynamo-0123abcd"))
	d.lose("kvcluster")
	d.lose("instances")
	runFrontend(t, d.root)
	second := runShadow(t, d.root, d.node)
	d.leadsTo(f.target("dynamo"), f.target("dynamo-0123abcd"), second.target("dynamo"), second.target("dynamo-0123abcd"))
}

func TestNoSwitchWithoutASample(t *testing.T) {
	d := newTrial(t)
	var refusals atomic.Int32
	recovery, stop, err := mockdynamo.Serve("127.0.0.1", func(dst []byte, r plane.Request) []byte {
		if bytes.Equal(r.Body, plane.RecoveryRequest(1, 0, 0)) && refusals.Add(-1) >= 0 {
			return d.worker.Recover(dst, nil)
		}
		return d.worker.Recover(dst, r.Body)
	})
	must(t, err)
	defer stop()
	d.worker.unlist()
	d.worker.listing.Recovery = recovery
	must(t, mockdynamo.Write(d.root, d.worker.listing.Records()))
	f := runQueryServer(t, d.root, d.node, 0)
	d.switchOver()

	refusals.Store(3)
	checkSwitch(t, d.root, dynamo.Switch{Back: true}, "nothing was switched", "has no sample", "--force", "worker 1")
	checkSwitch(t, d.root, dynamo.Switch{DryRun: true}, "nothing was switched", "kvcluster receives all queries now.")
	checkSwitch(t, d.root, dynamo.Switch{Back: true, Wait: time.Minute}, "Waiting", "1 of 1 cached prompts", "You can stop kvcluster")
	refusals.Store(1)
	checkSwitch(t, d.root, dynamo.Switch{Force: true}, "not compared", "kvcluster receives all queries.")
	f.awaitReadiness(http.StatusOK, "")
}

func TestSampleOmitsUnsaltedHostBlocks(t *testing.T) {
	d := newTrial(t)
	unsalted := blocks(event.Stored, indexer.Host, 1, 0, 5)
	unsalted.Locals = chain(2, 5)
	d.worker.Record(unsalted)
	runQueryServer(t, d.root, d.node, 0).awaitReadiness(http.StatusOK, "")
	checkSwitch(t, d.root, dynamo.Switch{DryRun: true}, "kvcluster finds 5", "The checks have passed")
}

func TestUnknownEventIsAProblem(t *testing.T) {
	d := newTrial(t)
	runQueryServer(t, d.root, d.node, 0).awaitReadiness(http.StatusOK, "")
	index := connect(t, d.node)
	await(t, "status has the problem", func() error {
		// An event that precedes the subscription is recovered with its original kind.
		frames := d.worker.Record(mockdynamo.Event{Kind: event.Cleared})
		frames[3] = bytes.Replace(frames[3], []byte("cleared"), []byte("flushed"), 1)
		must(t, d.worker.socket.SendRaw(frames...))
		var status api.Status
		must(t, index.Get(t.Context(), "/status", nil, &status))
		return expect(fmt.Sprint(status.Problems), slices.ContainsFunc(status.Problems, func(p api.Problem) bool { return p.Kind == "unknown_events" }), true)
	})
}

// checkLongPrompt requires that all of a million blocks score.
func checkLongPrompt(t *testing.T, root, target string) {
	const length = 1_000_000
	w := newWorker(t, root, "dynamo", mockdynamo.Identity{Worker: 1, Publisher: 11})
	w.Record(store(1, 0, 1))
	prompt := chain(1, length)
	scores := func(blocks int) {
		await(t, "the prompt scores", func() error {
			return expect("scores", fmt.Sprint(ask(t, target, model, prompt[:blocks])), fmt.Sprint(device(1, blocks)))
		})
	}
	scores(1)
	for from := 0; from < length; from += length / 10 {
		w.publish(store(1, from, from+length/10))
	}
	scores(length)
}

func TestMillionBlocksScore(t *testing.T) {
	testtier.System.Require(t)
	t.Parallel()
	root := t.TempDir()
	checkLongPrompt(t, root, runQueryServer(t, root, startNode(t, 0), 0).target("dynamo"))
}
