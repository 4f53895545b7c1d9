package client

import (
	"fmt"
	"io"
	"net/http"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/router/api"
)

func TestARetryCountsOnlyIfNoNodeMayHaveServedTheQuery(t *testing.T) {
	status := func(code int) http.HandlerFunc {
		return func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(code) }
	}
	for name, c := range map[string]struct {
		fail        http.HandlerFunc
		retryCounts bool
	}{
		"refused hashes":     {status(http.StatusPreconditionFailed), true},
		"refused packing":    {status(http.StatusUnsupportedMediaType), true},
		"unavailable":        {status(http.StatusServiceUnavailable), true},
		"gateway timeout":    {status(http.StatusGatewayTimeout), false},
		"unconfirmed hashes": {func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, `{"instances":{}}`) }, false},
		"truncated":          {func(w http.ResponseWriter, _ *http.Request) { w.Header().Set("Content-Length", "9") }, false},
		"timeout":            {func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() }, false},
	} {
		var mu sync.Mutex
		var counted []bool
		serve := func(w http.ResponseWriter, r *http.Request) {
			if r.Method != http.MethodPost {
				return
			}
			_, _ = io.Copy(io.Discard, r.Body)
			mu.Lock()
			counted = append(counted, r.Header.Get(api.UncountedHeader) == "")
			fails := len(counted) == 2 // the first response makes the offers
			mu.Unlock()
			if got := r.Header.Get(api.SentBeforeHeader); got != "1" {
				t.Errorf("%s: sent before: %q", name, got)
			}
			if fails {
				c.fail(w, r)
				return
			}
			w.Header().Set("Accept-Post", api.PackedQuery)
			w.Header().Set(api.BlockSizeHeader, "4")
			fmt.Fprint(w, `{"instances":{}}`)
		}
		index, err := NewWithOptions(node(t, serve)+","+node(t, serve), Options{
			Timeout:    time.Second,
			HashBlocks: func(Query, int) []uint64 { return []uint64{7} },
		})
		if err != nil {
			t.Fatal(err)
		}
		for range 3 {
			if _, err := index.Query(t.Context(), Query{Model: "m", Tokens: []uint32{1, 2, 3, 4}, SentBefore: 1}); err != nil {
				t.Errorf("%s: %v", name, err)
			}
		}
		mu.Lock()
		if want := []bool{true, true, c.retryCounts, true}; !slices.Equal(counted, want) {
			t.Errorf("%s: counted %v, want %v", name, counted, want)
		}
		mu.Unlock()
	}
}

func TestShortHashedQueriesGiveTheirTail(t *testing.T) {
	tails := make(chan string, 1)
	url := node(t, func(w http.ResponseWriter, r *http.Request) {
		tails <- r.Header.Get(api.TailHeader)
		w.Header().Set(api.BlockSizeHeader, "4")
		fmt.Fprint(w, `{"instances":{}}`)
	})
	index, err := NewWithOptions(url, Options{HashBlocks: func(q Query, size int) []uint64 { return make([]uint64, len(q.Tokens)/size) }})
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		tokens int
		tail   string
	}{{11, ""}, {11, "3"}, {8, "0"}, {4*roundedBlocks + 1, ""}} { // the first has its tokens
		if _, err := index.Query(t.Context(), Query{Model: "m", Tokens: make([]uint32, c.tokens)}); err != nil {
			t.Fatal(err)
		}
		if got := <-tails; got != c.tail {
			t.Errorf("%d tokens have the tail %q, want %q", c.tokens, got, c.tail)
		}
	}
}

func TestUncountedQueriesSaySo(t *testing.T) {
	url := node(t, func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get(api.UncountedHeader) == "" {
			http.Error(w, "counted", http.StatusBadRequest)
			return
		}
		fmt.Fprint(w, `{"instances":{}}`)
	})
	if _, err := dial(t, url).QueryRanks(t.Context(), Query{Model: "m", Uncounted: true}); err != nil {
		t.Error(err)
	}
	generator, err := NewWithOptions(url, Options{Uncounted: true})
	if err == nil {
		err = generator.Post(t.Context(), "/query", Query{Model: "m"}, nil)
	}
	if err != nil {
		t.Error(err)
	}
}
