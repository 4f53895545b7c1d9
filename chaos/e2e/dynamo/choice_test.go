package dynamo

import (
	"errors"
	"fmt"
	"net/http"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/tidwall/gjson"

	"github.com/kvcluster/kvcluster/chaos/mock/mockdynamo"
	"github.com/kvcluster/kvcluster/router/dynamo"
)

// fetchStatus returns nothing if the node does not respond.
func fetchStatus(t *testing.T, node string) gjson.Result {
	var body []byte
	_ = connect(t, node).Get(t.Context(), "/status", nil, &body) // callers poll
	return gjson.ParseBytes(body)
}

// awaitStatus waits until a path of the node's status has a text.
func awaitStatus(t *testing.T, node, path, text string) {
	t.Helper()
	await(t, "status has "+text+" at "+path, func() error {
		status := fetchStatus(t, node)
		if !strings.Contains(status.Get(path).Raw, text) {
			return fmt.Errorf("got %s and %s", status.Get("deployments"), status.Get("problems"))
		}
		return nil
	})
}

const criticalProblems = `problems.#(severity=="critical")#.text`

func TestChoiceHoldsWhenTheFallbackRestarts(t *testing.T) {
	d := newTrial(t)
	f := d.shadow()
	d.switchOver()
	runFrontend(t, d.root)
	d.theirs.Close()
	d.theirs = newIndexerWithID(t, d.root, 8)
	d.leadsTo(f.target("dynamo"), f.target("dynamo"))
	awaitStatus(t, d.node, "deployments.0.fallback", "alive")
	must(t, f.stop())
	d.leadsTo(d.theirs.target, d.theirs.target)
}

func TestStartAfterTheDeathOfTheirIndexer(t *testing.T) {
	d := newTrial(t)
	d.theirs.Close()
	f := runQueryServer(t, d.root, d.node, 0)
	d.leadsTo(d.theirs.target, f.target("dynamo"))
	runFrontend(t, d.root)
	d.leadsTo(f.target("dynamo"), f.target("dynamo"))
}

func TestStandbyReportsAnIndexerThatRefusesTheModel(t *testing.T) {
	d := newTrial(t)
	d.standby()
	d.theirs.blocks.Store(-1)
	awaitStatus(t, d.node, criticalProblems, "does not serve the model")
	d.leadsTo(d.theirs.target)
}

func TestQueriedServerReplacesAnIndexerThatRefusesTheModel(t *testing.T) {
	d := newTrial(t)
	f := runQueryServer(t, d.root, d.node, 0)
	d.leadsTo(d.theirs.target, f.target("dynamo"))
	runFrontend(t, d.root)
	d.theirs.blocks.Store(-1)
	d.leadsTo(f.target("dynamo"), f.target("dynamo"))
	awaitStatus(t, d.node, "problems", "does not serve the model")
	d.theirs.blocks.Store(5)
	d.leadsTo(d.theirs.target, f.target("dynamo"))
}

func TestShadowReportsACrash(t *testing.T) {
	d := newTrial(t)
	f := runQueryServer(t, d.root, d.node, 0)
	d.leadsTo(d.theirs.target, f.target("dynamo"))
	d.shadow()
	f.crash()
	awaitStatus(t, d.node, problemKinds, "indexer_unverified")
	d.leadsTo(d.theirs.target, f.target("dynamo"))
}

func TestLaterShadowSaysThatItServes(t *testing.T) {
	d := newTrial(t)
	first := d.shadow()
	d.switchOver()
	must(t, first.stop())
	later := runShadow(t, d.root, d.node)
	later.awaitReadiness(http.StatusOK, "serving")
	if log := later.log.String(); !strings.Contains(log, "although it was started with --shadow") || !strings.Contains(log, "switch --to dynamo") {
		t.Errorf("the log does not say so:\n%s", log)
	}
	awaitStatus(t, d.node, "deployments.0.query_servers.0.started_as_shadow", "true")
}

func TestStopOutlastsAnOutageOfDiscovery(t *testing.T) {
	d := newTrial(t)
	f := runQueryServerAt(t, "127.0.0.1:0", d.root, d.node, dynamo.Config{Shadow: true, HandOverTimeout: time.Minute})
	d.switchOver()
	f.backend.down.Store(true)
	time.AfterFunc(8*time.Second, func() { f.backend.down.Store(false) })
	must(t, f.stop())
	must(t, expect("it stopped during the outage", f.backend.down.Load(), false))
	d.leadsTo(d.theirs.target)
}

func TestStopThatCannotReturnTheTrafficFails(t *testing.T) {
	t.Parallel()
	for cause, fail := range map[string]func(trial, mockQueryServer){
		"discovery is down":        func(_ trial, f mockQueryServer) { f.backend.down.Store(true) },
		"does not serve the model": func(d trial, _ mockQueryServer) { d.theirs.blocks.Store(-1) },
	} {
		t.Run(cause, func(t *testing.T) {
			d := newTrial(t)
			f := runQueryServerAt(t, "127.0.0.1:0", d.root, d.node, dynamo.Config{Shadow: true, HandOverTimeout: 3 * time.Second})
			d.switchOver()
			fail(d, f)
			if err := fmt.Sprint(f.stop()); !strings.Contains(err, cause) || !strings.Contains(err, "kvcluster switch --to dynamo") {
				t.Errorf("the stop returned %s", err)
			}
		})
	}
}

func TestWrongAllowListIsUnready(t *testing.T) {
	d := newTrial(t)
	refuse := func(netip.Addr) error { return errors.New("add it to --allow-frontends") }
	f := runQueryServerAt(t, "127.0.0.1:0", d.root, d.node, dynamo.Config{MayRespond: refuse})
	f.awaitReadiness(http.StatusOK, "serving")
	for range 5 {
		if _, err := mockdynamo.Ask(t.Context(), &caller, f.target("dynamo"), model, nil); err == nil {
			t.Fatal("the query was answered")
		}
	}
	f.awaitReadiness(http.StatusServiceUnavailable, "--allow-frontends")
	f.awaitPage("/ready?standby=true", http.StatusServiceUnavailable, "--allow-frontends")
	f.awaitPage("/metrics", http.StatusOK, "kvcluster_dynamo_requests_total 5")
	awaitStatus(t, d.node, criticalProblems, "--allow-frontends")
}

func TestRemoteCallerCannotRedirectAResponse(t *testing.T) {
	d := newTrial(t)
	for _, listed := range []bool{false, true} {
		var cfg dynamo.Config
		if listed {
			cfg.MayRespond = func(netip.Addr) error { return nil }
		}
		f := runQueryServerAt(t, "127.0.0.1:0", d.root, d.node, cfg)
		f.awaitReadiness(http.StatusOK, "serving")
		f.listener.remote.Store(true)
		_, err := mockdynamo.Ask(t.Context(), &caller, f.target("dynamo"), model, nil)
		refused := err != nil && strings.Contains(err.Error(), "neither the caller's nor in Dynamo's discovery")
		if listed && err != nil || !listed && !refused {
			t.Errorf("with the address listed: %v, got %v", listed, err)
		}
	}
}

func TestStatusShowsWhoServes(t *testing.T) {
	d := newTrial(t)
	const summary = "deployments.0.[name,served_by,fallback,query_servers.0.role]"
	f := d.shadow()
	awaitStatus(t, d.node, summary, `["dynamo","dynamo","none","shadow"]`)
	d.switchOver()
	awaitStatus(t, d.node, summary, `["dynamo","kvcluster","alive","serving"]`)
	checkSwitch(t, d.root, dynamo.Switch{Back: true, Wait: time.Minute}, "Dynamo's indexer receives all queries.")
	f.awaitReadiness(http.StatusOK, "shadow")
	must(t, expect("critical problems", fetchStatus(t, d.node).Get(criticalProblems).Raw, "[]"))
	d.theirs.Close()
	awaitStatus(t, d.node, problemKinds, "indexer_unverified")
}

func TestEachDeploymentHasItsOwnHealth(t *testing.T) {
	t.Parallel()
	node := startNode(t, 0)
	servers := map[string]mockQueryServer{}
	for i, namespace := range []string{"shop", "mail"} {
		root, id := t.TempDir(), uint64(1+i)
		newWorker(t, root, namespace, mockdynamo.Identity{Worker: id, Publisher: id})
		servers[namespace] = runQueryServer(t, root, node, 0)
		servers[namespace].awaitReadiness(http.StatusOK, "serving")
	}
	awaitActive(t, connect(t, node), 2)
	must(t, servers["shop"].stop())
	awaitStatus(t, node, criticalProblems, "shop")
	status := fetchStatus(t, node)
	must(t, expect("query_servers_missing", status.Get("query_servers_missing").Bool(), true))
	must(t, expect("the other is named", strings.Contains(status.Get(criticalProblems).Raw, "mail"), false))
}
