package client

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os/exec"
	"strings"
	"sync/atomic"
	"testing"
	"time"
)

func node(t *testing.T, h http.HandlerFunc) string {
	s := httptest.NewServer(h)
	t.Cleanup(s.Close)
	return s.URL
}

func dial(t *testing.T, urls ...string) *Client {
	c, err := New(strings.Join(urls, ","), time.Minute)
	if err != nil {
		t.Fatal(err)
	}
	return c
}

func TestOnlyReadsAreRetriedAfterAResponse(t *testing.T) {
	for name, broken := range map[string]http.HandlerFunc{
		"503":       func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(503) },
		"truncated": func(w http.ResponseWriter, _ *http.Request) { w.Header().Set("Content-Length", "9") },
	} {
		var served atomic.Int32
		bad, good := node(t, broken), node(t, func(w http.ResponseWriter, _ *http.Request) {
			served.Add(1)
			fmt.Fprint(w, `{"instances":{},"stale":true,"map_age_ms":7}`)
		})
		if err := dial(t, bad, good).Unregister(t.Context(), "1", "m"); !errors.Is(err, ErrRefused) || served.Load() != 0 {
			t.Errorf("%s: unregister: %v, %d retries", name, err, served.Load())
		}
		s, err := dial(t, bad, good).Query(t.Context(), Query{Model: "m"})
		if err != nil || s.Complete() || !s.Stale || s.MapAgeMs != 7 {
			t.Errorf("%s: query: %+v, %v", name, s, err)
		}
	}
}

func TestDeadlineMovesPastAStalledNode(t *testing.T) {
	stalled := node(t, func(_ http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body)
		<-r.Context().Done()
	})
	c := dial(t, stalled, node(t, http.NotFound))
	ctx, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
	defer cancel()
	if _, err := c.Query(ctx, Query{Model: "m"}); !errors.Is(err, context.DeadlineExceeded) || c.Base() == stalled {
		t.Errorf("%v, next node %s", err, c.Base())
	}
}

func TestQueryBodies(t *testing.T) {
	got := make(chan string, 1)
	c := dial(t, node(t, func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		got <- r.URL.Path + string(body)
		fmt.Fprint(w, `{"instances":{}}`)
	}))
	for want, q := range map[string]Query{
		`/query{"model_name":"m","token_ids":[]}`:                                   {Model: "m"},
		`/query{"model_name":"m","token_ids":[1],"lora_name":"l","cache_salt":"s"}`: {Model: "m", Tokens: []uint32{1}, Lora: "l", Salt: "s"},
		`/query_by_hash{"model_name":"m","routing_group":"g","block_hashes":[7]}`:   {Model: "m", Group: "g", Hashes: []uint64{7}},
	} {
		if _, err := c.Query(t.Context(), q); err != nil {
			t.Fatal(err)
		}
		if sent := <-got; sent != want {
			t.Errorf("sent %s, want %s", sent, want)
		}
	}
	if _, err := c.Query(t.Context(), Query{Tokens: []uint32{1}, Hashes: []uint64{1}}); !errors.Is(err, ErrBadRequest) {
		t.Errorf("tokens and hashes: %v", err)
	}
}

func TestImportsNoOtherModuleAndNoCgo(t *testing.T) {
	out, err := exec.Command("go", "list", "-deps", "-f", "{{if not .Standard}}{{.Name}} {{len .CgoFiles}}{{end}}", ".").Output()
	if got := strings.Join(strings.Fields(string(out)), " "); err != nil || got != "api 0 rawconn 0 httpconn 0 keyspace 0 client 0" {
		t.Errorf("packages and cgo files: %q, %v", got, err)
	}
}
