package e2e

import (
	"context"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/mock/mockdynamo"
	"github.com/kvcluster/kvcluster/chaos/rig"
	"github.com/kvcluster/kvcluster/chaos/testtier"
	"github.com/kvcluster/kvcluster/transport"
	"github.com/kvcluster/kvcluster/transport/dynamo"
)

func TestAlertsUnderDynamo(t *testing.T) {
	testtier.Long.Require(t)
	overlap(t, mostlyIdle)
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	c := startCluster(t, 0)
	node := c.start("n1").url

	rank := mockdynamo.NewRank(mockdynamo.Identity{Worker: 1, Publisher: 1}, 4)
	events, err := newSockets(t).NewPublisher(transport.PublisherConfig{Endpoint: "tcp://127.0.0.1:*"})
	check(err)
	defer events.Close()
	recovery, stopRecovery, err := mockdynamo.Serve("127.0.0.1", func(dst []byte, r dynamo.Request) []byte { return rank.Recover(dst, r.Body) })
	check(err)
	defer stopRecovery()
	discovery := t.TempDir()
	worker := mockdynamo.Listing{Identity: rank.Identity, Namespace: "dynamo", Model: "m", BlockSize: 16, Endpoint: events.Endpoint(), Recovery: recovery}
	check(mockdynamo.Write(discovery, worker.Records()))

	at, err := rig.FreeAddresses(2)
	check(err)
	host, port, _ := net.SplitHostPort(at[0])
	monitoring := "http://" + at[1]
	launcher := rig.Launcher{
		Command: []string{c.bin},
		Dir:     c.dir,
		Env:     []string{"DYN_DISCOVERY_BACKEND=file", "DYN_FILE_KV=" + discovery, "DYN_TCP_RPC_HOST=" + host, "DYN_TCP_RPC_PORT=" + port},
	}
	startServer := func(flags ...string) *rig.Process {
		p, err := launcher.Run("query-server", append([]string{"dynamo", "--server", node, "--metrics-listen", at[1], "--drain", "0s"}, flags...)...)
		check(err)
		t.Cleanup(p.Stop)
		check(p.AwaitHTTP(t.Context(), monitoring+"/health"))
		return p
	}
	var frontend dynamo.Caller
	defer frontend.Close()
	ask := func() {
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		_, _ = mockdynamo.Ask(ctx, &frontend, at[0]+"/kvcluster/dynamo/backend", "m", []uint64{1}) // the metrics show the outcome
	}

	shadow := startServer("--shadow")
	unserved := alertCondition(t, "KVClusterDynamoUnserved", monitoring)
	await(t, time.Minute, func() string {
		if !unserved() {
			return "a shadow without another indexer raises no alert"
		}
		return ""
	})
	shadow.Stop()
	expectAlerts(t, []string{node}, "KVClusterNoQueryServer")

	unconfirmed := expectAlerts(t, []string{node}, "KVClusterDynamoUnconfirmed")
	server := startServer("--allow-frontends", "127.0.0.99")
	check(server.AwaitHTTP(t.Context(), monitoring+"/ready"))
	unconfirmed()
	expectAlerts(t, []string{monitoring}, "KVClusterDynamoUnserved")
	expectRouterAlert(t, monitoring, "KVClusterDynamoQueriesFail", ratio)(ask)
	await(t, time.Minute, func() string {
		if _, text := call(t, "GET", node+"/workers", nil, nil); !strings.Contains(text, `"status":"active"`) {
			return "the worker is not active: " + text
		}
		return ""
	})

	missing := expectAlerts(t, []string{node}, "KVClusterNoQueryServer")
	server.Stop()
	missing()
	awaitProblem(t, node, "no_query_server")
	c.terminate("n1")
	node = c.start("n1").url
	awaitProblem(t, node, "no_query_server")
	failing := alertCondition(t, "KVClusterDeploymentFails", node)
	await(t, time.Minute, func() string {
		if !failing() {
			return "the deployment does not page after the restart of all nodes"
		}
		return ""
	})
	startServer()
	expectAlerts(t, []string{node}, "KVClusterNoQueryServer")

	unscored := expectRouterAlert(t, monitoring, "KVClusterDynamoWithoutScores", ratio)
	streamsDown := expectRouterAlert(t, node, "KVClusterMostStreamsDown", ratio)
	check(events.Close())
	streamsDown(ask)
	expectAbsence(t, node, "KVClusterDown", func() { c.kill("n1") })
	unscored(ask)
}
