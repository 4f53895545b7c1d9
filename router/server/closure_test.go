package server

import (
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/kvcluster/kvcluster/router/auth"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

var oldKey, newKey = []byte("the sixteen-byte"), []byte("key of a cluster")

func closedAccess(keys ...[]byte) Access {
	a := Access{Closed: true, Derived: &DerivedTokens{}}
	a.Derived.Replace(keys)
	return a
}

// The fixture's requests come from beyond loopback.
func TestEveryRouteOfAClosedNode(t *testing.T) {
	for _, anonymousAPIs := range []bool{false, true} {
		a := closedAccess(newKey, oldKey)
		a.AnonymousAPIs = anonymousAPIs
		f, _ := guarded(t, a)
		for _, op := range f.operations() {
			d := demandOf(op.method, op.path)
			exempt := op.path == "/metrics" || anonymousAPIs && d.anonymous
			for have := auth.Public; have <= auth.Admin; have++ {
				admitted := f.refusal(op, "Authorization", "Bearer "+auth.Token(oldKey, have)) == 0
				if admitted != (have >= d.role || exempt) {
					t.Errorf("%v with the role %v, anonymous APIs %v: admitted %v", op, have, anonymousAPIs, admitted)
				}
			}
		}
		a.Derived.Replace([][]byte{newKey})
		for key, want := range map[string]int{string(oldKey): 401, string(newKey): 0} {
			if got := f.refusal(operation{"GET", "/status"}, "Authorization", "Bearer "+auth.Token([]byte(key), auth.Query)); got != want {
				t.Errorf("after a rotation, %q: refusal %d", key, got)
			}
		}
	}
}

func TestTokenFilesEndTheExceptions(t *testing.T) {
	a := closedAccess(newKey)
	a.AnonymousAPIs = true
	a.Query = tokenSet(auth.Query)
	f, _ := guarded(t, a)
	for _, op := range f.operations() {
		w, local := httptest.NewRecorder(), httptest.NewRequest(op.method, "http://localhost"+op.path, nil)
		local.RemoteAddr = "127.0.0.1:1"
		f.router.Handler().ServeHTTP(w, local)
		if public := roleOf(op.method, op.path) == auth.Public; (w.Code != 401) != public {
			t.Errorf("%v: HTTP %d", op, w.Code)
		}
	}
}

func TestAStartingNodeListsItsStoredWorkers(t *testing.T) {
	stored := catalog.New()
	r := catalog.Registration{Worker: "w1", Group: catalog.GroupKey{Model: "m", RoutingGroup: "default"}, BlockSize: 16, Endpoint: "tcp://engine:5557"}
	if err := stored.Register(1, r); err != nil {
		t.Fatal(err)
	}
	handler := startingHandler(func() Starting { return Starting{StoredWorkers: stored.View} })
	response := httptest.NewRecorder()
	handler(response, httptest.NewRequest(http.MethodGet, "/workers", nil))
	if response.Code != http.StatusOK || !strings.Contains(response.Body.String(), r.Endpoint) {
		t.Errorf("%d %s", response.Code, response.Body)
	}
}

func TestAStartingNodeKeepsItsStoredWorkersFromAnonymousCallers(t *testing.T) {
	a := closedAccess(newKey)
	a.AnonymousAPIs = true
	g := &guard{access: a, log: slog.New(slog.DiscardHandler)}
	handler := g.protectStarting(func() Starting { return Starting{StoredWorkers: catalog.New().View} })
	for _, c := range []struct {
		path string
		role auth.Role
		want int
	}{{"/workers", auth.Public, 503}, {"/workers", auth.Query, 200}, {"/status", auth.Public, 401}, {"/metrics", auth.Public, 200}} {
		w, r := httptest.NewRecorder(), httptest.NewRequest("GET", c.path, nil)
		r.Header.Set("Authorization", "Bearer "+auth.Token(newKey, c.role))
		if handler(w, r); w.Code != c.want {
			t.Errorf("%+v: HTTP %d", c, w.Code)
		}
	}
}
