package server

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/auth"
)

func TestQueryListsTheBestSources(t *testing.T) {
	f := setup(t, Config{})
	register := func(id string, rank int, fields string) {
		t.Helper()
		const body = `{"instance_id":%q,"dp_rank":%d,"endpoint":"tcp://127.0.0.1:5557","model_name":"m","block_size":4%s}`
		f.mustPost("/register", fmt.Sprintf(body, id, rank, fields), 201)
	}
	query := func(more string) (scores api.Scores) {
		t.Helper()
		a := f.mustPost("/query_by_hash", `{"model_name":"m","block_hashes":[7,8,9]`+more+`}`, 200)
		if err := json.Unmarshal([]byte(a.body), &scores); err != nil {
			t.Fatal(err)
		}
		return scores
	}
	register("device", 0, `,"serving_url":"http://device:8000"`)
	register("second", 1, `,"serving_url":"http://second:8000","model_path":"/m"`)
	register("disk", 0, `,"pull_address":"disk:7777"`)
	register("no address", 0, "")
	register("twin 1", 0, `,"serving_url":"http://twins:8000"`)
	register("twin 2", 0, `,"serving_url":"http://twins:8001"`)
	if got := query(`,"sources":3`).Sources; got == nil || len(got) > 0 {
		t.Errorf("sources of a prompt that no rank holds: %#v", got)
	}

	f.fake.hold("device", 0, indexer.Device, 0, 7, 8, 9)
	f.fake.hold("second", 1, indexer.Host, 0, 7, 8)
	f.fake.hold("disk", 0, indexer.Host, 0, 7)
	f.fake.hold("disk", 0, indexer.Disk, 0, 7, 8)
	for _, id := range []string{"no address", "twin 1", "twin 2"} {
		f.fake.hold(id, 0, indexer.Host, 0, 7, 8, 9)
	}
	want := []api.Source{
		{Instance: "second", Rank: 1, Host: "second", Port: 5711, CPU: 8, ModelPath: "/m"},
		{Instance: "disk", Host: "disk", Port: 7777, CPU: 4, Disk: 8},
	}
	for more, want := range map[string][]api.Source{"": nil, `,"sources":null`: nil, `,"sources":1`: want[:1], `,"sources":9`: want} {
		if d := cmp.Diff(want, query(more).Sources); d != "" {
			t.Errorf("%s (-want +got):\n%s", more, d)
		}
	}
	for _, limit := range []string{`,"top_k":1`, `,"candidates":["device"]`} {
		scores := query(`,"sources":9` + limit)
		if listed := slices.Collect(maps.Keys(scores.Instances)); !slices.Equal(listed, []string{"device"}) || !cmp.Equal(want, scores.Sources) {
			t.Errorf("with %s, the response lists %q and the sources %+v", limit, listed, scores.Sources)
		}
	}

	f.mustPost("/unregister", `{"instance_id":"twin 2","model_name":"m"}`, 200)
	register("twin 2", 0, `,"serving_url":"http://twins:8001","pull_address":":5720"`)
	f.fake.hold("twin 2", 0, indexer.Host, 0, 7, 8, 9)
	want = []api.Source{{Instance: "twin 1", Host: "twins", Port: 5710, CPU: 12}, {Instance: "twin 2", Host: "twins", Port: 5720, CPU: 12}}
	if d := cmp.Diff(want, query(`,"sources":2`).Sources); d != "" {
		t.Errorf("once the engines of one host have their own addresses (-want +got):\n%s", d)
	}
	f.mustPost("/query_by_hash", `{"model_name":"m","block_hashes":[7],"sources":-1}`, 422)
}

// Engines would take their cache from that address.
func TestOnlyTheRoleRouteSetsAPullAddress(t *testing.T) {
	access := allRoles()
	access.Route = &TokenSet{}
	access.Route.Replace([]string{"secret-for-route"})
	f, _ := guarded(t, access)
	const body = `{"instance_id":1,"model_name":"m","block_size":4,"endpoint":"tcp://127.0.0.1:1","pull_address":"engine:7777"}`
	register := func(token string) int {
		return f.do("POST", "/register", "application/json", body, "Authorization", "Bearer "+token).status
	}
	if refused, accepted := register(testTokens[auth.Register]), register("secret-for-route"); refused != 403 || accepted != 201 {
		t.Errorf("the role register gets status %d, and route %d", refused, accepted)
	}
}
