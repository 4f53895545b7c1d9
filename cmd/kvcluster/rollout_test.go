package main

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/bench/mockfleet"
	"github.com/kvcluster/kvcluster/chaos/mock/mockengine"
	"github.com/kvcluster/kvcluster/chaos/testtier"
)

// enginePod fronts a mock engine. After SIGTERM it behaves like vLLM: /health stays at 200, and
// generations fail.
type enginePod struct {
	fakePod
	sigterm    atomic.Bool
	lastServed atomic.Int64 // the number of completed requests when it last received one
}

func newEnginePod(t *testing.T, name, engine string, completed *atomic.Int64) *enginePod {
	target, err := url.Parse(engine)
	if err != nil {
		t.Fatal(err)
	}
	p, forward := new(enginePod), httputil.NewSingleHostReverseProxy(target)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/v1/completions" {
			if p.lastServed.Store(completed.Load() + 1); p.sigterm.Load() {
				w.WriteHeader(http.StatusInternalServerError)
				return
			}
		}
		forward.ServeHTTP(w, r)
	}))
	t.Cleanup(server.Close)
	port := server.URL[strings.LastIndex(server.URL, ":")+1:]
	p.fakePod = fakePod{namespace: "a", name: name, uid: name, ip: "127.0.0.1", annotations: map[string]string{"kvcluster/http-port": port}}
	return p
}

func TestRolloutOfDiscoveredPodsFailsNoRequest(t *testing.T) {
	testtier.System.Require(t)
	cleanEnvironment(t)
	const replicas, clients = 4, 8
	node, kube := serve(t), newFakeAPIServer(t)
	fleet, err := mockfleet.Start(2*replicas, mockengine.Config{Model: "m", BlockSize: 4}, nil, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = fleet.Close() })
	var completed atomic.Int64
	var pods []*enginePod
	for i, engine := range fleet.URLs {
		ended := make(chan error)
		go func() { ended <- fleet.Engines[i].Run(t.Context()) }()
		t.Cleanup(func() { <-ended })
		pods = append(pods, newEnginePod(t, fmt.Sprint("e", i), engine, &completed))
	}
	for _, p := range pods[:replicas] {
		kube.apply("ADDED", p.fakePod)
	}
	kube.discover(t, node)
	file := filepath.Join(t.TempDir(), "address")
	beside(t, "proxy", "-s", node, "--listen", "127.0.0.1:0", "--address-file", file, "--refresh", "100ms")
	proxy := "http://" + awaitFile(t, file)

	var sent atomic.Int64
	complete := func() string {
		body := fmt.Sprintf(`{"model":"m","max_tokens":1,"prompt":[%d,1,2,3,4,5,6,7,8]}`, sent.Add(1))
		res, err := http.Post(proxy+"/v1/completions", "application/json", strings.NewReader(body))
		if err != nil {
			return err.Error()
		}
		defer res.Body.Close()
		if text, err := io.ReadAll(res.Body); err != nil || res.StatusCode != http.StatusOK {
			return fmt.Sprintf("status %d: %s: %v", res.StatusCode, text, err)
		}
		return ""
	}
	awaitTrue(t, complete)
	ctx, stop := context.WithCancel(t.Context())
	var load sync.WaitGroup
	defer load.Wait()
	defer stop()
	for range clients {
		load.Go(func() {
			for ; ctx.Err() == nil; time.Sleep(10 * time.Millisecond) {
				if failure := complete(); failure != "" {
					t.Errorf("a request failed: %s", failure)
					return
				}
				completed.Add(1)
			}
		})
	}
	until := func(what string, done func() bool) {
		t.Helper()
		awaitTrue(t, func() string { return map[bool]string{false: what}[done()] })
	}
	// Progress is counted in requests, so that a busy machine only lengthens the preStop pause.
	const quiet = 200
	for i, old := range pods[:replicas] {
		next := pods[replicas+i]
		next.unready = true
		kube.apply("ADDED", next.fakePod)
		next.unready = false
		kube.apply("MODIFIED", next.fakePod)
		until("both pods serve", func() bool { return old.lastServed.Load() > 0 && next.lastServed.Load() > 0 })

		old.terminating = true
		kube.apply("MODIFIED", old.fakePod)
		began := time.Now()
		until("the terminating pod gets no requests", func() bool { return completed.Load() > old.lastServed.Load()+quiet })
		t.Logf("%s was idle after at most %v", old.name, time.Since(began))
		old.sigterm.Store(true)
		signalled := completed.Load()
		until("requests go on", func() bool { return completed.Load() > signalled+quiet })
		kube.apply("DELETED", old.fakePod)
	}
	awaitDrains(t, node, "k8s/a/e4/e4: k8s/a/e5/e5: k8s/a/e6/e6: k8s/a/e7/e7:")
}
