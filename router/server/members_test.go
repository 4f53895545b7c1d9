package server

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

func TestMembersAndShards(t *testing.T) {
	f := setup(t, Config{})
	f.get("/members").want(t, 200, `[]`)
	f.get("/shards").want(t, 200, `{"partitions":[],"changes":[]}`)
	f.fake.members = []api.Member{
		{Name: "a", Address: "10.0.0.1:7701", HTTP: "10.0.0.1:8090", Role: "leader", Phase: "active", Alive: true, Since: 90,
			Boot: "fedcba9876543210", Zone: "z\"1", Weight: 1.50001, Version: "v1", Partitions: 128, Ready: 127, Sources: 9},
		{Name: "b", Role: "unknown", Phase: "refused", Reason: "why", Boot: "0"},
	}
	f.fake.shards = api.Shards{
		Partitions: []api.Partition{
			{Owners: []api.Owner{{Name: "a", Alive: true, Ready: true, Blocks: new(uint64(1 << 40))}, {Name: "b", Stripes: []int{1, 2}}}, Blocks: 5, Receivers: []string{"c"}},
			{Partition: 1, Owners: []api.Owner{}, Receivers: []string{}},
		},
		Changes: []api.Change{{
			ID: 77, Moves: []api.Move{{To: "c", Drop: "b", Stripes: []int{1}}, {Partition: 1, To: "a"}, {Partition: 2, Drop: "a"}},
			Waiting: []string{"a"}, Done: 3, Total: 9, Bytes: 1 << 20, Rate: 1000,
		}},
	}
	f.get("/members").want(t, 200, `[
	  {"name":"a","address":"10.0.0.1:7701","http":"10.0.0.1:8090","role":"leader","phase":"active","reason":"","alive":true,"since_seconds":90,
	   "boot":"fedcba9876543210","zone":"z\"1","weight":1.5,"version":"v1","partitions":128,"ready_partitions":127,"sources":9},
	  {"name":"b","address":"","http":"","role":"unknown","phase":"refused","reason":"why","alive":false,"since_seconds":0,"boot":"0","zone":"","weight":0,
	   "version":"","partitions":0,"ready_partitions":0,"sources":0}]`)
	f.get("/shards").want(t, 200, `{"partitions":[
	  {"partition":0,"owners":[{"name":"a","alive":true,"ready":true,"blocks":1099511627776},{"name":"b","alive":false,"ready":false,"stripes":[1,2]}],"blocks":5,"receivers":["c"]},
	  {"partition":1,"owners":[],"blocks":0,"receivers":[]}],
	 "changes":[{"id":77,"moves":[{"partition":0,"to":"c","drop":"b","stripes":[1]},{"partition":1,"to":"a"},{"partition":2,"drop":"a"}],
	  "waiting_for":["a"],"copies_done":3,"copies":9,"bytes":1048576,"bytes_per_second":1000}]}`)
}

func TestSnapshot(t *testing.T) {
	f := setup(t, Config{})
	f.fake.snapshot = api.Snapshot{Path: "/data/copies.snap", Bytes: 1 << 40, Slots: 3, Copies: 768, Blocks: 1 << 36, Seconds: 1.50001}
	f.do("POST", "/snapshot", "", "").want(t, 200, `{"path":"/data/copies.snap","bytes":1099511627776,"slots":3,"copies":768,"held_blocks":68719476736,"seconds":1.5}`)
	if a := f.get("/snapshot"); a.status != 405 {
		t.Errorf("GET: %d %s", a.status, a.body)
	}
	f.fake.member = fmt.Errorf("%w: this node has no data folder", catalog.ErrConflict)
	if a := f.do("POST", "/snapshot", "", ""); a.status != 409 || !strings.Contains(a.body, "no data folder") {
		t.Errorf("refused: %d %s", a.status, a.body)
	}
}

func TestLeaveAndRemove(t *testing.T) {
	f := setup(t, Config{})
	f.do("POST", "/members/a/leave", "", "").want(t, 202, `{"status":"leaving"}`)
	f.do("DELETE", "/members/b", "", "").want(t, 200, `{"status":"ok"}`)
	f.do("DELETE", "/members/c?force=true", "", "").want(t, 200, `{"status":"ok"}`)
	f.do("DELETE", "/members/d%20e?force", "", "").want(t, 200, `{"status":"ok"}`)
	f.do("DELETE", "/members/f?force=false", "", "").want(t, 200, `{"status":"ok"}`)
	if want := []string{"leave a", "remove b", "force c", "force d e", "remove f"}; !slices.Equal(f.fake.removed, want) {
		t.Errorf("%q, want %q", f.fake.removed, want)
	}
	f.do("DELETE", "/members/c?force=perhaps", "", "").want(t, 400, `{"error":"query parameter force: want true or false, not \"perhaps\""}`)
	for err, status := range map[error]int{
		fmt.Errorf("member x: %w", catalog.ErrNotFound):                          404,
		fmt.Errorf("%w: x is alive, let it leave or force", catalog.ErrConflict): 409,
		fmt.Errorf("%w: no leader", ErrUnavailable):                              503,
	} {
		f.fake.member = err
		for _, a := range []response{f.do("POST", "/members/x/leave", "", ""), f.do("DELETE", "/members/x", "", "")} {
			if a.status != status || !strings.Contains(a.body, err.Error()) {
				t.Errorf("%v: %d %s", err, a.status, a.body)
			}
		}
	}
	for path, c := range map[string]struct {
		method string
		status int
		allow  string
	}{
		"/members/a":        {"GET", 405, "DELETE"},
		"/members/a/leave":  {"DELETE", 405, "POST"},
		"/members":          {"POST", 405, "GET,HEAD"},
		"/members/":         {"DELETE", 404, ""},
		"/members/a/b":      {"DELETE", 404, ""},
		"/members/a/leave/": {"POST", 404, ""},
		"/shards/1":         {"GET", 404, ""},
	} {
		if a := f.do(c.method, path, "", ""); a.status != c.status || a.header.Get("Allow") != c.allow {
			t.Errorf("%s %s: %d, allow %q", c.method, path, a.status, a.header.Get("Allow"))
		}
	}
	body := f.get("/metrics").body
	if got := series(body, `dynamo_kvindexer_requests_total{endpoint="/members/{name}",method="DELETE"}`); got != "8" {
		t.Errorf("removals are counted as %q", got)
	}
	if strings.Contains(body, `endpoint="/members/a"`) {
		t.Error("a member's name is a label")
	}
}

func TestClusterStatus(t *testing.T) {
	f := setup(t, Config{})
	if a := f.get("/status"); strings.Contains(a.body, `"cluster"`) || strings.Contains(f.get("/metrics").body, "kvcluster_map_index") {
		t.Errorf("a node alone shows a cluster: %s", a.body)
	}
	f.fake.status.MapAge = 1250 * time.Millisecond
	f.fake.status.Cluster = &api.Cluster{
		ID: "id", Leader: "a", MapIndex: 99, LeaseHeld: true, MapAgeMs: 1250, Members: 4, Alive: 3, Replicas: 2,
		Balance: 1.0625, Striped: 2, OwnersPerQuery: 3.5, LogLag: 5, Unready: 7, Unowned: 1, Degraded: 2, Unreadable: 3, Changes: 1, Grace: 60,
		Disk: &api.Disk{Free: 4096, Low: true}, Strangers: []string{"x (h:1) of cluster id2"},
	}
	status := decode(t, f.get("/status").body).(map[string]any)["cluster"]
	want := decode(t, `{"id":"id","leader":"a","map_index":99,"lease_held":true,"map_age_ms":1250,"members":4,"alive":3,"replicas":2,"balance":1.062,"striped_partitions":2,"owners_per_query":3.5,
	  "log_lag":5,"unready_partitions":7,"unowned_partitions":1,"degraded_slots":2,"unreadable_slots":3,"changes":1,"grace_seconds":60,"strangers":["x (h:1) of cluster id2"],"disk":{"free_bytes":4096,"low":true}}`)
	if fmt.Sprint(status) != fmt.Sprint(want) {
		t.Errorf("%v, want %v", status, want)
	}
	body := f.get("/metrics").body
	for name, want := range map[string]string{
		`kvcluster_members{state="alive"}`: "3", `kvcluster_members{state="not_alive"}`: "1", `kvcluster_has_leader`: "1", `kvcluster_map_index`: "99",
		`kvcluster_lease_held`: "1", `kvcluster_map_age_seconds`: "1.25", `kvcluster_balance_ratio`: "1.0625", `kvcluster_log_lag_entries`: "5",
		`kvcluster_partitions{state="unready"}`: "7", `kvcluster_partitions{state="unowned"}`: "1", `kvcluster_slots{state="degraded"}`: "2",
		`kvcluster_slots{state="unreadable"}`: "3", `kvcluster_layout_changes`: "1",
		`kvcluster_disk_free_bytes`: "4096", `kvcluster_disk_low`: "1", `kvcluster_strangers`: "1",
	} {
		if got := series(body, name); got != want {
			t.Errorf("%s: %q, want %q", name, got, want)
		}
	}
}
