package server

import (
	"strconv"
	"testing"

	"github.com/kvcluster/kvcluster/router/api"
)

func TestChangesOfWorkersAndQueriesNameTheSameCatalog(t *testing.T) {
	f := setup(t, Config{})
	last := 0
	for _, path := range []string{"/register", "/unregister"} {
		changed := f.post(path, `{"instance_id":1,"model_name":"m","block_size":4,"endpoint":"tcp://127.0.0.1:1"}`).header.Get(api.CatalogHeader)
		queried := f.post("/query", `{"model_name":"m","token_ids":[1,2,3,4]}`).header.Get(api.CatalogHeader)
		index, _ := strconv.Atoi(changed)
		if index <= last || queried != changed {
			t.Errorf("%s named %q after %d, and the next query %q", path, changed, last, queried)
		}
		last = index
	}
}
