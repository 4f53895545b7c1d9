package main

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
)

func TestCommandsShowRouters(t *testing.T) {
	cleanEnvironment(t)
	node := serve(t)
	ok(t, "register", "a", "ipc://"+t.TempDir()+"/events", "--model", "m", "--block-size", "4", "-s", node)
	show := func(server, command string, parts ...string) {
		t.Helper()
		out := ok(t, append(strings.Fields(command), "-s", server)...)
		for _, part := range parts {
			if want, absent := strings.CutPrefix(part, "!"); strings.Contains(out, want) == absent {
				t.Errorf("%s, expected %s:\n%s", command, part, out)
			}
		}
		if strings.Contains(command, "--json") && !json.Valid([]byte(out)) {
			t.Errorf("%s: %s", command, out)
		}
	}
	show(node, "workers", "!ROUTER")
	show(node, "workers --json", `!"routing"`)
	show(node, "status --json", `!"routing"`)

	target, _ := url.Parse(node)
	old := http.NewServeMux() // a node without the routes
	old.Handle("/workers", relayTo(target))
	oldNode := httptest.NewServer(old)
	defer oldNode.Close()
	c, err := client.NewWithOptions(node, client.Options{Timeout: time.Minute})
	if err == nil {
		err = c.Report(t.Context(), &api.RouterReport{Name: "front", Kind: "picker", Group: "default", Number: 1, Ranks: 2, RanksOut: 1, Engines: []api.EngineReport{
			{Instance: "a", Out: "stalled", OutDetail: "no output", Doubt: api.DoubtPoolUnused}, {Instance: "plain", Unindexed: true}, {Instance: "gone", Counts: api.Counts{Requests: 1}},
		}})
	}
	if err != nil {
		t.Fatal(err)
	}
	show(node, "workers", "out of service (stalled)", "no credit for its pool", "front", "OUT stalled: no output", "plain")
	show(node, "workers --model m", "OUT stalled", "!plain")
	show(node, "workers --group other", "!front")
	show(node, "workers --json", `"routing":{"0":{"instance_id":"a"`, `"instance_id":"plain","listeners":{}`, "!gone")
	show(node, "status", "1 of 2 ranks out of service: a rank 0 (stalled: no output)")
	show(node, "status --details", "front", "no scores")
	show(node, "status --json", `"name":"front"`, `"instance_id":"plain"`, `"query_latency"`)
	show(node, "top --count 1 --json", `"name":"front"`, `"instance_id":"plain"`)
}
