package main

import (
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
)

func TestNoFullReportsBeforeAndAfterAnUpgrade(t *testing.T) {
	testOptionAcrossAnUpgrade(t, "no-full-reports", "true", `"no_full_reports": true`)
}

func TestPoolBeforeAndAfterAnUpgrade(t *testing.T) {
	testOptionAcrossAnUpgrade(t, "pool", "shared", `"pool": "shared"`)
}

// A node before release 1.1 could ignore the option. Commands and discovery register nothing until the upgrade.
func testOptionAcrossAnUpgrade(t *testing.T, option, value, field string) {
	cleanEnvironment(t)
	node, kube := serve(t), newFakeAPIServer(t)
	target, err := url.Parse(node)
	if err != nil {
		t.Fatal(err)
	}
	var upgraded atomic.Bool
	forward := relayTo(target)
	old := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/status" && !upgraded.Load() {
			_, _ = w.Write([]byte(`{"ready":true}`))
			return
		}
		forward.ServeHTTP(w, r)
	}))
	t.Cleanup(old.Close)
	file := filepath.Join(t.TempDir(), "workers.json")
	if err := os.WriteFile(file, []byte(`[{"instance_id":8,"model_name":"m","block_size":16,"endpoint":"ipc:///nonexistent/b",`+field+`}]`), 0o600); err != nil {
		t.Fatal(err)
	}
	commands := [][]string{
		{"register", "7", "ipc:///nonexistent/a", "-m", "m", "-b", "16", "--" + option + "=" + value, "-s", old.URL},
		{"import", file, "-s", old.URL},
	}
	for _, args := range commands {
		if code, _, errs := kvcluster(t, args...); code != exitFailed || !strings.Contains(errs, "requires version 1.1") {
			t.Errorf("%s: exit code %d: %s", args[0], code, errs)
		}
	}
	awaitOptions := func(want int) {
		t.Helper()
		awaitTrue(t, func() string {
			if text := ok(t, "export", "-s", node); strings.Count(text, field) != want {
				return text
			}
			return ""
		})
	}
	kube.apply("ADDED", fakePod{namespace: "a", name: "e", uid: "1", ip: "127.0.0.11", annotations: map[string]string{"kvcluster/" + option: value}})
	awaitLog(t, kube.discover(t, old.URL, append(staticEngines, "--resync", "1h")...), "requires version 1.1")
	if text := ok(t, "export", "-s", node); strings.Contains(text, "instance_id") {
		t.Errorf("registered before the upgrade: %s", text)
	}

	upgraded.Store(true)
	for _, args := range commands {
		ok(t, args...)
	}
	awaitOptions(3)
}

func TestRegisterPool(t *testing.T) {
	cleanEnvironment(t)
	node := serve(t)
	register := func(args ...string) []string {
		return append([]string{"register", "-m", "m", "-b", "16", "-s", node}, args...)
	}
	for _, want := range []string{"registered", "already registered"} {
		for _, args := range [][]string{
			register("plain", "ipc:///nonexistent/a", "--mooncake"),
			register("described", "ipc:///nonexistent/a", "--pool-model", "tag_m", "--pool-parts", "4"),
		} {
			if text := ok(t, args...); !strings.HasPrefix(text, want) {
				t.Errorf("%v: %s", args, text)
			}
		}
	}
	if text := ok(t, "export", "-s", node); strings.Count(text, `"type": "Mooncake"`) != 2 || !strings.Contains(text, `"pool_parts": 4`) {
		t.Errorf("exported %s", text)
	}
	if code, _, errs := kvcluster(t, register("p", "http://127.0.0.1:1", "--mooncake")...); code != exitUsage || !strings.Contains(errs, "--pool-url") {
		t.Errorf("exit code %d: %s", code, errs)
	}
}
