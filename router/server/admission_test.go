package server

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
	"github.com/kvcluster/kvcluster/router/server/internal/gate"
)

var oneSlot = Config{MaxConcurrentQueries: 1, QueueTimeout: time.Millisecond}

// fillGate takes the only slot.
func (f *fixture) fillGate(t *testing.T) (leave func()) {
	ticket, err := f.router.gate.Enter(t.Context(), 0, 0)
	if err != nil {
		t.Fatal(err)
	}
	return ticket.Leave
}

func TestRefusalPrecedesParsing(t *testing.T) {
	f := setup(t, oneSlot)
	defer f.fillGate(t)()
	for body, hasReason := range map[string]bool{`{"model_name":"m", no JSON`: false, `{"model":"m", no JSON`: true} {
		got := f.post("/query", body)
		if got.status != 503 || got.header.Get(api.OverloadedHeader) == "" || got.header.Get("x-envoy-ratelimited") == "" || strings.Contains(got.body, `"reason"`) != hasReason {
			t.Errorf("%s: %+v", body, got)
		}
	}
	if admitted, refused := f.router.QueryTotals(); admitted != 1 || refused != 2 {
		t.Errorf("%d admitted, %d refused", admitted, refused)
	}
	f.register("1", 0) // other routes do not wait
}

func TestARouterGetsARefusalThatItDoesNotRepeat(t *testing.T) {
	f := setup(t, oneSlot)
	f.register("1", 0)
	f.fake.hold("1", 0, indexer.Device, 0, 1)
	c, err := client.NewWithOptions("node", client.Options{Handler: f.router.Handler()})
	if err != nil {
		t.Fatal(err)
	}
	q := client.Query{Model: "m", Hashes: []uint64{1}}
	if got, err := c.QueryRanks(t.Context(), q); err != nil || len(got.Runs) != 1 {
		t.Fatal(got, err)
	}
	defer f.fillGate(t)()
	if got, err := c.QueryRanks(t.Context(), q); !errors.Is(err, client.ErrOverloaded) {
		t.Errorf("got %+v, %v", got, err)
	}
}

func TestNoWorkForAClientThatHasLeft(t *testing.T) {
	f := setup(t, Config{})
	f.register("1", 0)
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	req := httptest.NewRequestWithContext(ctx, http.MethodPost, "/query_by_hash", strings.NewReader(`{"block_hashes":[1],"model_name":"m"}`))
	req.Header.Set("Content-Type", "application/json")
	f.router.serve(httptest.NewRecorder(), req)
	if got := f.router.gate.Totals(); got != (gate.Totals{Abandoned: 1}) || f.fake.live != 0 {
		t.Errorf("%+v, with %d searchers", got, f.fake.live)
	}
}

type clusterWithoutSearchers struct{ *fakeCluster }

func (clusterWithoutSearchers) NewSearcher() Searcher { panic("no searcher") }

func TestPanicInNewSearcherLosesNoSlot(t *testing.T) {
	c := clusterWithoutSearchers{newFake()}
	f := &fixture{t, c.fakeCluster, New(oneSlot, c, slog.New(slog.DiscardHandler))}
	defer f.router.Close()
	f.register("1", 0)
	for range 3 {
		f.mustPost("/query_by_hash", `{"block_hashes":[1],"model_name":"m"}`, 500)
	}
}

// A client that kept its connection could fill the node with refusals.
func TestRefusalClosesARationedConnection(t *testing.T) {
	f := setup(t, oneSlot)
	defer f.fillGate(t)()
	const query = `{"model_name":"m"}`
	if got := f.post("/query", query); got.status != 503 || got.header.Get("Connection") != "" {
		t.Errorf("the first refusal: %+v", got)
	}
	for range 2000 {
		f.router.gate.TurnedAway(false)
	}
	if got := f.post("/query", query); got.status != 503 || got.header.Get("Connection") != "close" {
		t.Errorf("a refusal in a storm: %+v", got)
	}
}

func TestUnreadRefusalIsTheUsualOne(t *testing.T) {
	f := setup(t, oneSlot)
	defer f.fillGate(t)()
	want := f.post("/query", `{"model":"m"}`)
	got, err := http.ReadResponse(bufio.NewReader(bytes.NewReader(unreadRefusal())), nil)
	if err != nil {
		t.Fatal(err)
	}
	if body, err := io.ReadAll(got.Body); err != nil || got.StatusCode != want.status || string(body) != want.body || !got.Close {
		t.Errorf("got %+v with %s, %v; want %+v", got, body, err, want)
	}
	for _, name := range []string{"Content-Type", "Retry-After", api.OverloadedHeader, envoyRateLimited} {
		if got.Header.Get(name) != want.header.Get(name) {
			t.Errorf("%s is %q, want %q", name, got.Header.Get(name), want.header.Get(name))
		}
	}
}
