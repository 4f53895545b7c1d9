package dynamo

import (
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/rig"
	"github.com/kvcluster/kvcluster/chaos/testtier"
	"github.com/kvcluster/kvcluster/router/dynamo"
)

const problemKinds = "problems.#.kind"

// awaitPings returns once the only query server has tested an indexer several times.
func (p *mockPort) awaitPings() {
	p.accepted.Store(0)
	await(p.t, "the indexer is pinged", func() error { return expect("pinged", p.accepted.Load() > 6, true) })
}

func (d trial) standby() mockQueryServer {
	checkSwitch(d.T, d.root, dynamo.Switch{Back: true, Wait: time.Minute}, "Dynamo's indexer receives all queries.")
	f := runQueryServer(d.T, d.root, d.node, 0)
	f.awaitPage("/ready?standby=true", http.StatusOK, "standby")
	d.theirs.awaitPings()
	return f
}

// rejectBriefly requires that no record is removed while a port refuses connections for 2 s.
func (d trial) rejectBriefly(p *mockPort) {
	d.Helper()
	names := recordNames(d.root)
	p.reject()
	for range 200 {
		time.Sleep(10 * time.Millisecond)
		must(d.T, expect("records", recordNames(d.root), names))
	}
	p.admit()
}

func TestRejectedShadowChangesNothing(t *testing.T) {
	testtier.System.Require(t)
	d := newTrial(t)
	second := newIndexerWithID(t, d.root, 8)
	f := d.shadow()
	d.rejectBriefly(d.theirs.mockPort)
	second.blocks.Store(-1)
	awaitStatus(t, d.node, criticalProblems, "does not serve the model")
	must(t, f.stop())
	d.leadsTo(d.theirs.target, second.target)
}

func TestRejectedStandbyLeavesTheRecord(t *testing.T) {
	testtier.System.Require(t)
	d := newTrial(t)
	f := d.standby()
	d.rejectBriefly(d.theirs.mockPort)
	must(t, f.stop())
	d.leadsTo(d.theirs.target)
}

func TestRejectedQueryServerRemovesNoRecord(t *testing.T) {
	testtier.System.Require(t)
	d := newTrial(t)
	a := runQueryServer(t, d.root, d.node, 0)
	b := runQueryServer(t, d.root, d.node, 0)
	d.leadsTo(d.theirs.target, a.target("dynamo"), b.target("dynamo"))
	b.listener.awaitPings()
	runFrontend(t, d.root)
	b.backend.down.Store(true) // so that it cannot hide a removal
	d.rejectBriefly(b.listener)
	b.backend.down.Store(false)
	d.leadsTo(d.theirs.target, a.target("dynamo"), b.target("dynamo"))
}

func TestTakenRecordReturnsAfterOurRestart(t *testing.T) {
	testtier.System.Require(t)
	d := newTrial(t)
	f := runQueryServer(t, d.root, d.node, 0)
	d.leadsTo(d.theirs.target, f.target("dynamo"))
	d.theirs.awaitPings()
	runFrontend(t, d.root)
	d.theirs.reject()
	d.leadsTo(f.target("dynamo"), f.target("dynamo"))
	f.crash()
	d.lose("instances")
	f = runQueryServer(t, d.root, d.node, 0)
	d.leadsTo(f.target("dynamo"))
	d.theirs.admit()
	d.leadsTo(d.theirs.target, f.target("dynamo"))
}

func TestQueriedServerReplacesAFrozenIndexer(t *testing.T) {
	testtier.System.Require(t)
	d := newTrial(t)
	f := runQueryServer(t, d.root, d.node, 0)
	runFrontend(t, d.root)
	for range 2 {
		d.leadsTo(d.theirs.target, f.target("dynamo"))
		d.theirs.awaitPings()
		d.theirs.frozen.Store(true)
		d.leadsTo(f.target("dynamo"), f.target("dynamo"))
		d.theirs.frozen.Store(false)
	}
}

func TestStandbyWaitsForTheEndOfAFrozenIndexer(t *testing.T) {
	testtier.System.Require(t)
	d := newTrial(t)
	f := d.standby()
	d.theirs.frozen.Store(true)
	d.keepsRecords(d.theirs.target)
	d.lose("instances")
	d.leadsTo(f.target("dynamo"))
}

func TestFrozenFallbackIsBroken(t *testing.T) {
	testtier.System.Require(t)
	d := newTrial(t)
	f := d.shadow()
	d.switchOver()
	awaitStatus(t, d.node, "deployments.0.fallback", "alive")
	d.theirs.frozen.Store(true)
	awaitStatus(t, d.node, problemKinds, "fallback_broken")
	if err := fmt.Sprint(f.stop()); !strings.Contains(err, "does not respond") {
		t.Errorf("the stop returned %s", err)
	}
	d.leadsTo(d.theirs.target) // without a record, requests would fail even after its recovery
}

func TestStopBesideOnlyASuspectFails(t *testing.T) {
	testtier.System.Require(t)
	d := newTrial(t)
	d.theirs.reject()
	f := runQueryServer(t, d.root, d.node, time.Second)
	runFrontend(t, d.root)
	d.leadsTo(f.target("dynamo"), f.target("dynamo"))
	if err := fmt.Sprint(f.stop()); !strings.Contains(err, "does not respond") {
		t.Errorf("the stop returned %s", err)
	}
	d.leadsTo(d.theirs.target, d.theirs.target)
}

func TestFallbackWithoutResponsesIsUnverified(t *testing.T) {
	testtier.System.Require(t)
	d := newTrial(t)
	d.theirs.mute.Store(true)
	free, err := rig.FreeAddresses(1)
	must(t, err)
	runQueryServerAt(t, "127.0.0.1:0", d.root, d.node, dynamo.Config{ResponsePort: netip.MustParseAddrPort(free[0]).Port()})
	d.switchOver()
	awaitStatus(t, d.node, "deployments.0.fallback", "unverified")
	awaitStatus(t, d.node, "problems", "--response-port")
	conn, err := net.Dial("tcp", free[0])
	must(t, err)
	conn.Close()
	d.theirs.mute.Store(false)
	awaitStatus(t, d.node, "deployments.0.fallback", "alive")
}

func TestLockedOutShadowOnlyWarns(t *testing.T) {
	testtier.System.Require(t)
	d := newTrial(t)
	d.theirs.reject()
	f := d.shadow()
	awaitStatus(t, d.node, problemKinds, "indexer_unverified")
	must(t, expect("critical problems", fetchStatus(t, d.node).Get(criticalProblems).Raw, "[]"))
	f.awaitPage("/metrics", http.StatusOK, "kvcluster_dynamo_components_unserved 0")
}

func TestSwitchWithoutQueriesIsUndone(t *testing.T) {
	testtier.System.Require(t)
	d := newTrial(t)
	f := d.shadow()
	repeat(t, func() { d.worker.publish(store(1, 0, 5)) })
	checkSwitch(t, d.root, dynamo.Switch{Wait: time.Minute, ConfirmTimeout: 4 * time.Second}, "no frontend was served at "+f.listener.Addr().String(), "was undone")
	d.leadsTo(d.theirs.target)
	f.awaitReadiness(http.StatusOK, "shadow")
	runFrontend(t, d.root)
	checkSwitch(t, d.root, dynamo.Switch{Wait: time.Minute, ConfirmTimeout: time.Minute}, "or keep it as the fallback")
}

func TestIdleSwitchIsUnconfirmed(t *testing.T) {
	testtier.System.Require(t)
	d := newTrial(t)
	f := d.shadow()
	for range 2 { // the second one's test queries are no confirmation
		checkSwitch(t, d.root, dynamo.Switch{Wait: time.Minute, ConfirmTimeout: time.Second}, "is unconfirmed", "kvcluster receives all queries.")
		awaitStatus(t, d.node, problemKinds, "switch_unconfirmed")
	}
	ask(t, f.target("dynamo"), model, nil)
	awaitStatus(t, d.node, "deployments.0.[served_by,unconfirmed]", `["kvcluster"]`)
}
