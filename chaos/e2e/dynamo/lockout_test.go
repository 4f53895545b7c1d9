package dynamo

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/vmihailenco/msgpack/v5"

	"github.com/kvcluster/kvcluster/chaos/mock/mockdynamo"
	"github.com/kvcluster/kvcluster/chaos/rig"
	"github.com/kvcluster/kvcluster/chaos/testtier"
	"github.com/kvcluster/kvcluster/router/dynamo"
)

// keepsRecords requires that the records stay as they are until status has warned, and for a while longer. Nothing pages.
func (d trial) keepsRecords(targets ...string) {
	d.Helper()
	d.leadsTo(targets...)
	records := fmt.Sprint(announced(d.root))
	unchanged := func() { must(d.T, expect("records", fmt.Sprint(announced(d.root)), records)) }
	await(d.T, "status warns", func() error {
		unchanged()
		status := fetchStatus(d.T, d.node)
		must(d.T, expect("a critical problem", status.Get(criticalProblems+"|0").Str, ""))
		return expect("warned", strings.Contains(status.Get(problemKinds).Raw, "indexer_unverified"), true)
	})
	for range 200 {
		time.Sleep(10 * time.Millisecond)
		unchanged()
	}
}

func TestStandbyBehindAMeshLeavesTheRecord(t *testing.T) {
	testtier.System.Require(t)
	d := newTrial(t)
	d.standby()
	d.theirs.denied.Store(true)
	d.keepsRecords(d.theirs.target)
}

func TestStandbyThatStartsBehindAFirewallLeavesTheRecord(t *testing.T) {
	testtier.System.Require(t)
	d := newTrial(t)
	checkSwitch(t, d.root, dynamo.Switch{Back: true, Wait: time.Minute}, "Dynamo's indexer receives all queries.")
	d.theirs.reject()
	runQueryServer(t, d.root, d.node, 0)
	d.keepsRecords(d.theirs.target)
}

func TestStandbyIgnoresTheQueriesOfAnotherDeployment(t *testing.T) {
	testtier.System.Require(t)
	d := newTrial(t)
	f := d.standby()
	newWorker(t, d.root, "other", mockdynamo.Identity{Worker: 2, Publisher: 12})
	d.leadsTo(d.theirs.target, f.target("other"))
	awaitStatus(t, d.node, `deployments.#(name=="other").served_by`, "kvcluster") // it had no indexer at first
	runFrontend(t, d.root)
	d.theirs.reject()
	d.keepsRecords(d.theirs.target, f.target("other"))
}

func TestShadowThatIsLockedOutLaterOnlyWarns(t *testing.T) {
	testtier.System.Require(t)
	d := newTrial(t)
	d.shadow()
	d.theirs.awaitPings()
	d.theirs.reject()
	d.keepsRecords(d.theirs.target)
}

// lockedOutServer starts a query server that a frontend cannot reach.
func (d trial) lockedOutServer(frontend *mockFrontend) mockQueryServer {
	at, err := rig.FreeAddresses(1)
	must(d.T, err)
	frontend.blocked.Store(at[0]+"/kvcluster/dynamo/backend", true)
	f := runQueryServerAt(d.T, at[0], d.root, d.node, dynamo.Config{})
	f.awaitReadiness(http.StatusOK, "serving")
	return f
}

const lockedOut = "has lost its queries"

func TestLockedOutServerLosesItsRecord(t *testing.T) {
	testtier.System.Require(t)
	d := newTrial(t)
	old := d.shadow()
	frontend := runFrontend(t, d.root)
	d.switchOver()
	f := d.lockedOutServer(frontend)
	f.awaitPage("/ready?standby=true", http.StatusServiceUnavailable, lockedOut)
	awaitStatus(t, d.node, "problems", lockedOut)
	d.leadsTo(old.target("dynamo"), old.target("dynamo"))
	must(t, old.stop())
	d.leadsTo(d.theirs.target, d.theirs.target)
}

func TestStopPassesOverALockedOutSuccessor(t *testing.T) {
	testtier.System.Require(t)
	d := newTrial(t)
	old := runQueryServerAt(t, "127.0.0.1:0", d.root, d.node, dynamo.Config{Shadow: true, HandOverTimeout: 2 * time.Minute})
	frontend := runFrontend(t, d.root)
	d.switchOver()
	f := d.lockedOutServer(frontend)
	awaitStatus(t, d.node, "deployments.0.unconfirmed", f.listener.Addr().String())
	must(t, old.stop())
	d.leadsTo(d.theirs.target, d.theirs.target)
}

func TestStopAtALowRateReturnsToTheFallback(t *testing.T) {
	testtier.System.Require(t)
	d := newTrial(t)
	old := d.shadow()
	d.switchOver()
	f := runQueryServer(t, d.root, d.node, 0)
	d.leadsTo(old.target("dynamo"), f.target("dynamo"))
	for range 5 {
		ask(t, old.target("dynamo"), model, nil)
		time.Sleep(time.Second)
	}
	must(t, old.stop())
	d.leadsTo(d.theirs.target, f.target("dynamo"))
	runFrontend(t, d.root)
	d.leadsTo(f.target("dynamo"), f.target("dynamo"))
}

func TestServerThatIsLockedOutLaterLosesItsRecord(t *testing.T) {
	testtier.System.Require(t)
	d := newTrial(t)
	a := runQueryServer(t, d.root, d.node, 0)
	b := runQueryServer(t, d.root, d.node, 0)
	frontend := runFrontend(t, d.root)
	awaitStatus(t, d.node, "deployments.0.query_servers.#.last_served_age_ms", ",")
	frontend.blocked.Store(b.target("dynamo"), true)
	awaitStatus(t, d.node, "problems", lockedOut)
	d.leadsTo(d.theirs.target, a.target("dynamo"), a.target("dynamo"))
}

func TestLockedOutServerYieldsToDynamosIndexer(t *testing.T) {
	testtier.System.Require(t)
	d := newTrial(t)
	f := d.lockedOutServer(runFrontend(t, d.root))
	repeat(t, func() { d.worker.publish(store(1, 0, 5)) })
	f.awaitReadiness(http.StatusServiceUnavailable, lockedOut)
	d.leadsTo(d.theirs.target, d.theirs.target)

	d.theirs.Close()
	d.lose("instances")
	d.leadsTo(f.target("dynamo")) // it is better than none
}

func TestStandbyThatServesNoFrontendStaysAProblem(t *testing.T) {
	testtier.System.Require(t)
	d := newTrial(t)
	f := d.standby()
	d.theirs.Close()
	d.lose("instances")
	d.leadsTo(f.target("dynamo"))
	awaitStatus(t, d.node, "problems", "has served no frontend")
	var metrics []byte
	must(t, connect(t, d.node).Get(t.Context(), "/metrics", nil, &metrics))
	must(t, expect("the gauge is set", strings.Contains(string(metrics), `kvcluster_deployment_unconfirmed{deployment="dynamo"} 1`), true))
}

func TestStatusSaysWhenAFrontendWasLastServed(t *testing.T) {
	testtier.System.Require(t)
	d := newTrial(t)
	f := d.shadow()
	d.switchOver()
	const age = "deployments.0.query_servers.0.last_served_age_ms"
	awaitStatus(t, d.node, problemKinds, "switch_unconfirmed")
	must(t, expect("a test query counts", fetchStatus(t, d.node).Get(age).Exists(), false))
	ask(t, f.target("dynamo"), model, nil)
	await(t, "the age grows", func() error { return expect("over a second", fetchStatus(t, d.node).Get(age).Int() > 1000, true) })
}

func TestSwitchThatHearsNoWorkerIsUndone(t *testing.T) {
	testtier.System.Require(t)
	d := newTrial(t)
	relay := newPort(t, "127.0.0.1:0")
	t.Cleanup(func() { relay.Close() })
	events := strings.TrimPrefix(d.worker.listing.Endpoint, "tcp://")
	go func() { // only for the node, which connects first
		node, err := relay.Accept()
		if err != nil {
			return
		}
		if worker, err := net.Dial("tcp", events); err == nil {
			defer worker.Close()
			go io.Copy(node, worker)
			_, _ = io.Copy(worker, node) // until the test ends
		}
	}()
	d.worker.listing.Endpoint = "tcp://" + relay.Addr().String()
	must(t, mockdynamo.Write(d.root, d.worker.listing.Records()))
	d.shadow()
	repeat(t, func() { d.worker.publish(store(1, 0, 5)) })
	checkSwitch(t, d.root, dynamo.Switch{Wait: time.Minute, ConfirmTimeout: 10 * time.Second}, "was undone")
	d.leadsTo(d.theirs.target)
}

// loadReporter returns a function that publishes the blocks that a rank of the worker uses.
func (d trial) loadReporter() func(rank, used uint64) {
	loads := newWorker(d.T, d.TempDir(), "dynamo", mockdynamo.Identity{Worker: 1, Publisher: 12})
	const key = "event_channels/namespace/dynamo/component/backend/endpoint/generate/topic/"
	channel := loads.listing.Records()[key+"kv-events/c"]
	channel["topic"] = "kv_metrics"
	must(d.T, mockdynamo.Write(d.root, map[string]map[string]any{key + "kv_metrics/c": channel}))
	var sequence uint64
	return func(rank, used uint64) {
		sequence++
		load, _ := msgpack.Marshal(struct {
			Rank uint64 `msgpack:"dp_rank"`
			Used uint64 `msgpack:"kv_used_blocks"`
		}{rank, used})
		must(d.T, loads.socket.SendRaw(loads.Envelope("kv_metrics", sequence, time.Now(), load)...))
	}
}

// No frontend queries the query server here. That shows a lock-out only once requests come and go.
func TestLongResponseLocksNoServerOut(t *testing.T) {
	testtier.System.Require(t)
	d := newTrial(t)
	report := d.loadReporter()
	var short atomic.Bool
	var used uint64
	repeat(t, func() {
		used++
		if short.Load() {
			used %= 5
		}
		report(0, used)
		d.worker.publish(store(1, 0, 5))
	})
	f := runQueryServer(t, d.root, d.node, 0)
	d.leadsTo(d.theirs.target, f.target("dynamo"))
	records := fmt.Sprint(announced(d.root))
	for range 35 {
		time.Sleep(time.Second)
		must(t, expect("records", fmt.Sprint(announced(d.root)), records))
	}
	short.Store(true)
	f.awaitReadiness(http.StatusServiceUnavailable, lockedOut)
}

func TestHeartbeatsAreNoTraffic(t *testing.T) {
	testtier.System.Require(t)
	d := newTrial(t)
	report := d.loadReporter()
	var busy atomic.Bool
	var rank, used uint64
	repeat(t, func() {
		rank = 1 - rank
		if busy.Load() {
			used++
		}
		report(rank, used)
		d.worker.publish()
	})
	d.shadow()
	checkSwitch(t, d.root, dynamo.Switch{Wait: time.Minute, ConfirmTimeout: 6 * time.Second}, "is unconfirmed", "kvcluster receives all queries.")
	busy.Store(true)
	checkSwitch(t, d.root, dynamo.Switch{Wait: time.Minute, ConfirmTimeout: 10 * time.Second}, "was undone")
}
