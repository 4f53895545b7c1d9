package server

import (
	"encoding/json"
	"testing"

	"github.com/vmihailenco/msgpack/v5"

	"github.com/kvcluster/kvcluster/router/api"
)

func TestPoolRegistration(t *testing.T) {
	f := setup(t, Config{})
	const common = `{"endpoint":"tcp://h:1","model_name":"m","block_size":4,`
	f.mustPost("/register", common+`"instance_id":7,"pool_url":"http://h:2","pool_model":"a@m","pool_parts":2}`, 201)
	f.mustPost("/register", common+`"instance_id":"uses","pool":7}`, 201)
	f.mustPost("/register", common+`"instance_id":"uses","dp_rank":1,"pool":null}`, 201)
	f.mustPost("/register", common+`"instance_id":"alone","pool":"none"}`, 201)
	for fields, status := range map[string]int{
		`"instance_id":"uses","dp_rank":2,"pool":8}`:                    409,
		`"instance_id":1,"pool_url":"h:2"}`:                             400,
		`"instance_id":1,"pool_url":"http://user:secret@h:2"}`:          400,
		`"instance_id":1,"pool_url":"http://h:2/any/path?"}`:            400,
		`"instance_id":1,"pool_url":"http://h:2/any/path#"}`:            400,
		`"instance_id":1,"pool_standbys":"tcp://h:2,"}`:                 400,
		`"instance_id":1,"pool_standbys":"tcp://*:2"}`:                  400,
		`"instance_id":1,"pool_parts":1025}`:                            400,
		`"instance_id":1,"pool_parts":2,"type":"vLLM"}`:                 400,
		`"instance_id":1,"pool_parts":2,"pool":7}`:                      400,
		`"instance_id":1,"pool_parts":2,"replay_endpoint":"tcp://h:3"}`: 400,
	} {
		f.mustPost("/register", common+fields, status)
	}
	var workers []api.Worker
	if err := json.Unmarshal([]byte(f.get("/workers?view=routing").body), &workers); err != nil || len(workers) != 3 {
		t.Fatalf("%+v: %v", workers, err)
	}
	for _, w := range workers {
		if want := map[api.ID]api.ID{"uses": "7", "alone": api.NoPool}[w.Instance]; w.Pool() != want || w.IsPool() != (w.Instance == "7") {
			t.Errorf("%s: pool %q, IsPool %v", w.Instance, w.Pool(), w.IsPool())
		}
		want := api.Registration{Endpoint: "tcp://h:1", PoolURL: "http://h:2", PoolModel: "a@m", PoolParts: 2}
		if got := w.Listeners["0"].Registration; w.IsPool() && got != want {
			t.Errorf("listed as %+v", got)
		}
	}
}

func TestRoutingTagFollowsThePool(t *testing.T) {
	tags := map[string]bool{}
	for _, pool := range []string{`null`, `"none"`, `"a"`, `"b"`} {
		f := setup(t, Config{})
		f.mustPost("/register", `{"instance_id":1,"endpoint":"tcp://h:1","model_name":"m","block_size":4,"pool":`+pool+`}`, 201)
		tags[f.get("/workers?view=routing").header.Get("ETag")] = true
	}
	if len(tags) != 4 {
		t.Errorf("tags %v", tags)
	}
}

// Mooncake's conductor allows one instance per endpoint. A pool needs one for each model.
func TestModelsShareAPoolInMsgpack(t *testing.T) {
	f := setup(t, Config{})
	for _, c := range []struct {
		instance, model, kind string
		status                int
	}{{"a", "a", "Mooncake", 200}, {"b", "b", "Mooncake", 200}, {"again", "b", "Mooncake", 409}, {"engine", "c", "vLLM", 409}} {
		body, err := msgpack.Marshal(map[string]any{
			"instance_id": c.instance, "modelname": c.model, "type": c.kind, "endpoint": "tcp://h:1", "block_size": 4, "dp_rank": 0,
		})
		if err != nil {
			t.Fatal(err)
		}
		if got := f.do("POST", "/register", "application/msgpack", string(body)); got.status != c.status {
			t.Errorf("%+v: %+v", c, got)
		}
	}
}
