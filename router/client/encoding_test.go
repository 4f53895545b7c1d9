package client

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/router/api"
)

func TestQueryFallsBackToJSON(t *testing.T) {
	var old atomic.Bool
	types := make(chan string, 2)
	c := dial(t, node(t, func(w http.ResponseWriter, r *http.Request) {
		contentType := r.Header.Get("Content-Type")
		types <- contentType
		if !old.Load() {
			w.Header().Set("Accept-Post", "application/json, "+api.PackedQuery)
		} else if contentType == api.PackedQuery {
			w.WriteHeader(http.StatusUnsupportedMediaType)
		}
		fmt.Fprint(w, `{"instances":{}}`)
	}))
	query := func(step string, isOld bool, want ...string) {
		t.Helper()
		old.Store(isOld)
		_, err := c.Query(t.Context(), Query{Model: "m", Tokens: []uint32{1}})
		var sent []string
		for len(types) > 0 {
			sent = append(sent, <-types)
		}
		if err != nil || !slices.Equal(sent, want) {
			t.Fatalf("%s: sent %v, want %v; %v", step, sent, want, err)
		}
	}
	const asJSON = "application/json"
	query("first", true, asJSON)
	query("old node", true, asJSON)
	query("just upgraded", false, asJSON)
	query("new node", false, api.PackedQuery)
	query("old node at the same address", true, api.PackedQuery, asJSON)
	query("new node again", false, asJSON)
	query("within the pause", false, asJSON)
	c.packing[0].refused.Store(new(time.Now().Add(-packedPause)))
	query("end of the pause", false, asJSON)
	query("after the pause", false, api.PackedQuery)
}

func TestBusyNodeKeepsGettingPackedQueries(t *testing.T) {
	silent := func(_ http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body)
		<-r.Context().Done()
	}
	refuses := func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusServiceUnavailable) }
	for name, busy := range map[string]http.HandlerFunc{"silent": silent, "refuses": refuses} {
		c := dial(t, node(t, busy))
		c.packing[0].accepted.Store(true)
		ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
		_, err := c.Query(ctx, Query{Model: "m", Tokens: []uint32{1}})
		cancel()
		if packed := c.packing[0].accepted.Load(); err == nil || !packed {
			t.Errorf("%s: packed %t after %v", name, packed, err)
		}
	}
}
