package server

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/vmihailenco/msgpack/v5"

	"github.com/kvcluster/kvcluster/router/api"
)

type dividedCluster struct {
	*fakeCluster
	reason, cause string
	cuts          []api.CutLink
}

func (d *dividedCluster) Staleness() (Completeness, error)  { return d.lacks, d.refuse }
func (d *dividedCluster) Isolation() (reason, cause string) { return d.reason, d.cause }
func (d *dividedCluster) CutLinks() []api.CutLink           { return d.cuts }

func setupDivided(t *testing.T) (*fixture, *dividedCluster) {
	f := setup(t, Config{})
	d := &dividedCluster{fakeCluster: f.fake}
	f.router.cluster = d
	f.register("1", 0)
	return f, d
}

func TestReadyChecks(t *testing.T) {
	f, d := setupDivided(t)
	for reason, want := range map[string][3]int{"": {200, 200, 200}, ReasonNoQuorum: {200, 200, 503}, ReasonIsolated: {200, 503, 503}} {
		d.reason = reason
		for i, path := range []string{"/ready", "/ready?check=isolation", "/ready?check=quorum"} {
			body := `{"ready":true}`
			if want[i] != 200 {
				body = fmt.Sprintf(`{"ready":false,"reason":%q}`, reason)
			}
			f.get(path).want(t, want[i], body)
		}
	}
	if a := f.get("/ready?check=all"); a.status != 400 {
		t.Errorf("unknown check: %d %s", a.status, a.body)
	}
}

func TestImpairedNodeShedsConnections(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, d := setupDivided(t)
		for _, c := range []struct {
			reason string
			stale  bool
			want   int
		}{{"", true, 0}, {ReasonIsolated, false, 0}, {ReasonIsolated, true, 50}, {ReasonNoQuorum, true, 50}} {
			d.reason, f.fake.lacks.Stale = c.reason, c.stale
			f.get("/ready?check=isolation")
			closed := 0
			for range 100 {
				time.Sleep(10 * time.Millisecond)
				if f.post("/query", `{"model_name":"m","token_ids":[1,2,3,4]}`).header.Get("Connection") == "close" {
					closed++
				}
			}
			if closed != c.want {
				t.Errorf("%+v: %d connections closed in a second", c, closed)
			}
		}
	})
}

func TestStatusReportsCutLinksAndIsolation(t *testing.T) {
	f, d := setupDivided(t)
	f.fake.status.Cluster = &api.Cluster{ID: "c", Leader: "n1", LeaseHeld: true}
	d.reason, d.cause = ReasonIsolated, "stuck"
	d.cuts = []api.CutLink{{From: "n2", To: "n3", Via: "n1"}, {From: "n3", To: "n2", Via: "n1"}, {From: "n4", To: "n1"}}
	var s api.Status
	if err := json.Unmarshal([]byte(f.get("/status").body), &s); err != nil {
		t.Fatal(err)
	}
	problems := map[string]string{}
	for _, p := range s.Problems {
		problems[p.Kind] = p.Text
	}
	if !strings.Contains(problems["link_cut"], "between n2 and n3 (relayed by n1), n1 and n4 (no relay):") || !strings.HasSuffix(problems["isolated"], "stuck") {
		t.Errorf("problems: %v", problems)
	}
}

func TestStatusRefusesAnInvalidActivity(t *testing.T) {
	f, _ := setupDivided(t)
	f.get("/status?activity=perhaps").want(t, 400, `{"error":"query parameter activity: want true or false, not \"perhaps\""}`)
}

func TestEveryReadIsMarkedStale(t *testing.T) {
	f, _ := setupDivided(t)
	asMsgpack := func(model string, blockSize int) response {
		body, err := msgpack.Marshal(map[string]any{"model": model, "block_size": blockSize, "token_ids": []int{1, 2, 3, 4}})
		if err != nil {
			t.Fatal(err)
		}
		return f.do("POST", "/query", "application/msgpack", string(body))
	}
	queries := func() (all []response) {
		for _, model := range []string{"m", "unknown"} {
			for _, q := range [][2]string{
				{"/query", `"model_name":%q,"token_ids":[1,2,3,4]`},
				{"/query", `"model_name":%q,"token_ids":[]`},
				{"/query", `"model":%q,"token_ids":[1,2,3,4]`},
				{"/query", `"model":%q,"block_size":4,"token_ids":[1,2,3,4]`},
				{"/query_by_hash", `"model_name":%q,"block_hashes":[1]`},
				{"/query_by_hash", `"model":%q,"block_size":4,"seq_hashes":[1]`},
				{"/explain", `"model_name":%q,"instance_id":1,"token_ids":[1,2,3,4]`},
				{"/explain", `"model_name":%q,"instance_id":2,"token_ids":[1,2,3,4]`},
			} {
				all = append(all, f.post(q[0], "{"+fmt.Sprintf(q[1], model)+"}"))
			}
			all = append(all, asMsgpack(model, 4), asMsgpack(model, 8))
		}
		return all
	}
	lists := func() (all []response) {
		for _, path := range []string{"/workers", "/dump", "/members", "/shards", "/replicas", "/services", "/global_view"} {
			all = append(all, f.get(path))
		}
		return all
	}
	for _, stale := range []bool{false, true} {
		f.fake.lacks.Stale = stale
		for i, a := range append(queries(), lists()...) {
			if marked := a.header.Get("X-Kvcluster-Stale") != ""; marked != stale || a.status != 200 && a.status != 404 {
				t.Errorf("read %d: marked %t, want %t: %d %q", i, marked, stale, a.status, a.body)
			}
		}
	}
	var empty map[string]any
	if err := msgpack.Unmarshal([]byte(asMsgpack("unknown", 4).body), &empty); err != nil || empty["stale"] != true {
		t.Errorf("msgpack response for an unknown model: %v, %v", empty, err)
	}
	f.fake.refuse = ErrUnavailable
	for want, all := range map[int][]response{503: queries(), 200: lists()} {
		for i, a := range all {
			if a.status != want {
				t.Errorf("read %d with --stale-reads=refuse: %d %q, want %d", i, a.status, a.body, want)
			}
		}
	}
}
