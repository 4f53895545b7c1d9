package main

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"testing"

	"github.com/kvcluster/kvcluster/router/api"
)

// awaitDrains waits for exactly these "ID:PARTY+PARTY" entries, in the order of the worker list.
func awaitDrains(t *testing.T, node, want string) {
	t.Helper()
	awaitTrue(t, func() string {
		var got []string
		for _, w := range parsed[[]api.Worker](t, ok(t, "workers", "--json", "-s", node)) {
			if w.Draining != (len(w.DrainedBy) > 0) {
				t.Fatalf("draining is %v, and drained_by is %v", w.Draining, w.DrainedBy)
			}
			got = append(got, fmt.Sprintf("%s:%s", w.Instance, strings.Join(w.DrainedBy, "+")))
		}
		if text := strings.Join(got, " "); text != want {
			return fmt.Sprintf("drains %q, want %q", text, want)
		}
		return ""
	})
}

func TestDrain(t *testing.T) {
	cleanEnvironment(t)
	node, other, file := serve(t), serve(t), filepath.Join(t.TempDir(), "workers.json")
	for _, id := range []string{"7", "8"} {
		ok(t, "register", id, "ipc:///nonexistent/"+id, "-m", "m", "-b", "16", "-s", node)
	}
	for _, step := range []struct{ command, wantText, drains string }{
		{"drain 7", "7 is drained by operator", "7:operator 8:"},
		{"drain 7 --json", `{"instance_id":7,"draining":true,"drained_by":["operator"]}`, "7:operator 8:"},
		{"drain 7 --by discovery", "by operator and discovery", "7:operator+discovery 8:"},
		{"workers", "drained by operator and discovery", "7:operator+discovery 8:"},
		{"export " + file, "2 workers", "7:operator+discovery 8:"},
		{"drain --undo 7", "7 is still drained by discovery", "7:discovery 8:"},
		{"drain --undo 7 --by discovery", "7 is routable", "7: 8:"},
		{"drain --undo 8", "8 is routable", "7: 8:"},
		{"import " + file, "2 were already registered", "7:operator 8:"},
	} {
		if out := ok(t, append(strings.Fields(step.command), "-s", node)...); !strings.Contains(out, step.wantText) {
			t.Errorf("%s: %q, want %q", step.command, out, step.wantText)
		}
		awaitDrains(t, node, step.drains)
	}
	ok(t, "import", file, "-s", other)
	awaitDrains(t, other, "7:operator 8:")

	if code, _, errs := kvcluster(t, "drain", "9", "-s", node); code != exitNotFound || !strings.Contains(errs, "instance 9 not found (HTTP 404); kvcluster workers lists the IDs") {
		t.Errorf("an unknown worker: exit code %d: %s", code, errs)
	}
	old := httptest.NewServer(http.NotFoundHandler())
	defer old.Close()
	if code, _, errs := kvcluster(t, "drain", "7", "-s", old.URL); code != exitFailed || !strings.Contains(errs, "requires version 1.2") {
		t.Errorf("a node without the route: exit code %d: %s", code, errs)
	}
	for body, want := range map[string]int{`{}`: 422, `{"instance_id":7,"by":"me"}`: 400, `{"instance_id":8,"by":null}`: 200} {
		res, err := http.Post(node+"/drain", "application/json", strings.NewReader(body))
		if err != nil {
			t.Fatal(err)
		}
		if res.Body.Close(); res.StatusCode != want {
			t.Errorf("%s: status %d, want %d", body, res.StatusCode, want)
		}
	}
}
