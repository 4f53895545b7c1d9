package dynamo

import (
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/kvcluster/kvcluster/chaos/mock/mockdynamo"
)

func TestOnlyAnUnforeseenChangeCostsAWorkerList(t *testing.T) {
	t.Parallel()
	root, server := t.TempDir(), startNode(t, 0)
	var lists, confirmations atomic.Int64
	proxy := httptest.NewServer(&httputil.ReverseProxy{
		Rewrite: func(r *httputil.ProxyRequest) {
			r.Out.URL.Scheme, r.Out.URL.Host = "http", strings.TrimPrefix(server, "http://")
		},
		ModifyResponse: func(r *http.Response) error {
			if r.StatusCode == http.StatusNotModified {
				confirmations.Add(1)
			} else if r.Request.URL.Query().Has("view") {
				lists.Add(1)
			}
			return nil
		},
	})
	t.Cleanup(proxy.Close)
	index := connect(t, server)
	listsAt := func(workers int) int64 {
		awaitActive(t, index, workers)
		before := confirmations.Load()
		await(t, "a poll", func() error { return expect("confirmed", confirmations.Load() > before, true) })
		return lists.Load()
	}
	first := newWorker(t, root, "dynamo", mockdynamo.Identity{Worker: 1, Publisher: 11})
	runQueryServer(t, root, proxy.URL, 0)
	before := listsAt(1)
	newWorker(t, root, "dynamo", mockdynamo.Identity{Worker: 2, Rank: 3, Publisher: 12})
	must(t, expect("lists after an arrival", listsAt(2), before))
	first.unlist()
	must(t, expect("lists after a departure", listsAt(1), before))
	must(t, index.Unregister(t.Context(), "2", model))
	must(t, expect("a list restores an unregistered worker", listsAt(1) > before, true))
}
