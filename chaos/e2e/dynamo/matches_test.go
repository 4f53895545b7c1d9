package dynamo

import (
	"strings"
	"testing"

	"github.com/kvcluster/kvcluster/chaos/mock/mockdynamo"
	"github.com/kvcluster/kvcluster/cmd/kvcluster/live"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/event"
)

func TestStatusShowsTheMatchShare(t *testing.T) {
	t.Parallel()
	root, server := t.TempDir(), startNode(t, 0)
	newWorker(t, root, "dynamo", mockdynamo.Identity{Worker: 1, Publisher: 11}).Record(store(1, 0, 30))
	newWorker(t, root, "dynamo", mockdynamo.Identity{Worker: 2, Publisher: 12}).Record(store(1, 0, 10), blocks(event.Stored, indexer.Host, 1, 0, 50))
	f, index := runQueryServer(t, root, server, 0), connect(t, server)
	awaitActive(t, index, 2)
	shows := func(texts map[string]bool) {
		t.Helper()
		now, err := live.Take(t.Context(), index)
		must(t, err)
		var page strings.Builder
		must(t, live.Table(&page, "", now, now, 20))
		var metrics []byte
		must(t, index.Get(t.Context(), "/metrics", nil, &metrics))
		for text, want := range texts {
			if strings.Contains(page.String()+string(metrics), text) != want {
				t.Errorf("%q shown: want %v in\n%s", text, want, &page)
			}
		}
	}
	for range 100 {
		ask(t, f.target("dynamo"), model, chain(2, 1))
	}
	shows(map[string]bool{"none of the last 100 queries": true, "matched   0%": true, "QUERY SERVER": true, "TTFT": false})
	ask(t, f.target("dynamo"), model, chain(1, 100))
	shows(map[string]bool{"none of the last": false, "matched   25%": true, "kvcluster_queried_blocks_total 200\n": true, "kvcluster_matched_blocks_total 50\n": true})
}
