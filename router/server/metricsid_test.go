package server

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/kvcluster/kvcluster/router/auth"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

func TestMetricsWithoutATokenNameNoEngineAddress(t *testing.T) {
	endpoints := map[string]string{
		"10.0.0.7:8000":         "tcp://10.0.0.7:5557",
		"10.0.0.8:8000/v2":      "tcp://events:5557",
		"[fd00::7]:8000":        "tcp://[fd00::7]:5557",
		"pool-Master.internal":  "tcp://master.internal:5557",
		"inference/without-one": "tcp://10.0.0.9:5557",
	}
	node := func(keys ...[]byte) *fixture {
		a := closedAccess(keys...)
		if len(keys) == 0 {
			a.Derived = nil
		}
		f, _ := guarded(t, a)
		for id, endpoint := range endpoints {
			r := catalog.Registration{Worker: id, Group: catalog.GroupKey{Model: "m", RoutingGroup: "default"}, BlockSize: 4, Endpoint: endpoint}
			if err := f.fake.Register(t.Context(), r); err != nil {
				t.Fatal(err)
			}
			f.fake.stream(id, 0)
		}
		return f
	}
	f, token := node(newKey), "Bearer "+auth.Token(newKey, auth.Query)
	withToken := f.do("GET", "/metrics", "", "", "Authorization", token).body
	public, sameKey, otherKey, keyless := f.get("/metrics").body, node(newKey, oldKey).get("/metrics").body, node(oldKey).get("/metrics").body, node().get("/metrics").body
	var workers []struct {
		ID        string `json:"instance_id"`
		MetricsID string `json:"metrics_id"`
	}
	if err := json.Unmarshal([]byte(f.do("GET", "/workers", "", "", "Authorization", token).body), &workers); err != nil || len(workers) != len(endpoints) {
		t.Fatal(workers, err)
	}
	routers := f.do("GET", "/workers?view=routing", "", "", "Authorization", token)
	f.router.cfg.Access.Derived.Replace([][]byte{oldKey, newKey})
	if a := f.do("GET", "/workers?view=routing", "", "", "Authorization", token, "If-None-Match", routers.header.Get("ETag")); a.status != 200 {
		t.Errorf("routers keep the digests of the previous key: status %d", a.status)
	}
	has := func(metrics, id string) bool { return strings.Contains(metrics, `instance_id="`+id+`"`) }
	for _, w := range workers {
		hidden := w.ID != "inference/without-one"
		if !has(withToken, w.ID) || has(public, w.ID) == hidden || has(keyless, w.ID) == hidden {
			t.Errorf("%s: with a token %v, without one %v, at a node without a key %v", w.ID, has(withToken, w.ID), has(public, w.ID), has(keyless, w.ID))
		}
		if !strings.Contains(routers.body, w.MetricsID) {
			t.Errorf("%s: routers lack the digest: %s", w.ID, routers.body)
		}
		if has(public, w.MetricsID) != hidden || has(sameKey, w.MetricsID) != hidden || has(otherKey, w.MetricsID) {
			t.Errorf("%s: the digest %q does not follow the key", w.ID, w.MetricsID)
		}
	}
}
