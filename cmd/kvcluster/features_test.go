package main

import (
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
)

// An older node would ignore no_full_reports. Commands refuse it, and discovery adds it after the upgrade.
func TestNoFullReportsBeforeAndAfterAnUpgrade(t *testing.T) {
	cleanEnvironment(t)
	node, kube := serve(t), newFakeAPIServer(t)
	target, err := url.Parse(node)
	if err != nil {
		t.Fatal(err)
	}
	var upgraded atomic.Bool
	forward := httputil.NewSingleHostReverseProxy(target)
	old := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/status" && !upgraded.Load() {
			_, _ = w.Write([]byte(`{"ready":true}`))
			return
		}
		forward.ServeHTTP(w, r)
	}))
	t.Cleanup(old.Close)
	file := filepath.Join(t.TempDir(), "workers.json")
	if err := os.WriteFile(file, []byte(`[{"instance_id":8,"model_name":"m","block_size":16,"endpoint":"ipc:///nonexistent/b","no_full_reports":true}]`), 0o600); err != nil {
		t.Fatal(err)
	}
	commands := [][]string{
		{"register", "7", "ipc:///nonexistent/a", "-m", "m", "-b", "16", "--no-full-reports", "-s", old.URL},
		{"import", file, "-s", old.URL},
	}
	for _, args := range commands {
		if code, _, errs := kvcluster(t, args...); code != exitFailed || !strings.Contains(errs, "requires version 0.3") {
			t.Errorf("%s: exit code %d: %s", args[0], code, errs)
		}
	}
	awaitOptions := func(want int) {
		t.Helper()
		awaitTrue(t, func() string {
			if text := ok(t, "export", "-s", node); strings.Count(text, `"no_full_reports": true`) != want {
				return text
			}
			return ""
		})
	}
	kube.apply("ADDED", fakePod{namespace: "a", name: "e", uid: "1", ip: "127.0.0.11", annotations: map[string]string{"kvcluster/no-full-reports": "true"}})
	awaitLog(t, kube.discover(t, old.URL, append(staticEngines, "--resync", "1h")...), "requires version 0.3")
	awaitRanks(t, node, "k8s/a/e/1 0 m 16 tcp://127.0.0.11:1")
	awaitOptions(0)

	upgraded.Store(true)
	for _, args := range commands {
		ok(t, args...)
	}
	awaitOptions(3)
}
