package server

import (
	"bytes"
	"crypto/sha256"
	"crypto/tls"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/kvcluster/kvcluster/router/auth"
)

var testTokens = map[auth.Role]string{auth.Query: "secret-for-query", auth.Report: "secret-for-report", auth.Register: "secret-for-register", auth.Admin: "secret-for-admin"}

func tokenSet(r auth.Role) *TokenSet {
	s := &TokenSet{}
	s.Replace([]string{"another-" + testTokens[r], testTokens[r]})
	return s
}

func allRoles() Access {
	return Access{Query: tokenSet(auth.Query), Report: tokenSet(auth.Report), Register: tokenSet(auth.Register), Admin: tokenSet(auth.Admin)}
}

// guarded returns a router with every route, and its log.
func guarded(t *testing.T, a Access) (*fixture, *bytes.Buffer) {
	f, log := setup(t, Config{Access: a, TestEndpoints: true}), &bytes.Buffer{}
	f.router.log = slog.New(slog.NewTextHandler(log, nil))
	f.router.guard.log = f.router.log
	return f, log
}

func (f *fixture) operations() (ops []operation) {
	for path, rt := range f.router.routes {
		for method, handler := range map[string]func(*call) error{"GET": rt.get, "HEAD": rt.get, "POST": rt.post, "DELETE": rt.delete} {
			if handler != nil {
				ops = append(ops, operation{method, path})
			}
		}
	}
	return ops
}

// refusal returns 401, 403, or 0 if the request reached its handler.
func (f *fixture) refusal(op operation, header ...string) int {
	a := f.do(op.method, strings.Replace(op.path, "{name}", "n9", 1), "application/json", "{}", header...)
	if a.status == 401 && a.header.Get("WWW-Authenticate") == "" || strings.Contains(a.body, "secret") {
		f.t.Errorf("%v: %+v", op, a)
	}
	if a.status != 401 && a.status != 403 {
		return 0
	}
	return a.status
}

func TestEveryRouteHasADocumentedRole(t *testing.T) {
	page, err := os.ReadFile("../../docs/security.md")
	if err != nil {
		t.Fatal(err)
	}
	documented := map[operation]string{}
	for _, row := range regexp.MustCompile(`(?m)^\| (public|query|report|register|admin) \|.*`).FindAllStringSubmatch(string(page), -1) {
		for _, m := range regexp.MustCompile("`([A-Z]+) (/[^`]*)`").FindAllStringSubmatch(row[0], -1) {
			documented[operation{m[1], m[2]}] = row[1]
		}
	}
	f, _ := guarded(t, Access{})
	for _, op := range f.operations() {
		if r, listed := roles[op]; op.method != "HEAD" && (!listed || documented[op] != r.String()) {
			t.Errorf("%v needs the same role in router/server/access.go and in the table of docs/security.md", op)
		}
		delete(documented, op)
	}
	if len(documented) > 0 || roleOf("POST", "/unlisted") != auth.Admin {
		t.Errorf("documented but not served: %v; an unlisted route requires %v", documented, roleOf("POST", "/unlisted"))
	}
}

func TestEveryRouteChecksItsToken(t *testing.T) {
	f, log := guarded(t, allRoles())
	for _, op := range f.operations() {
		need := roleOf(op.method, op.path)
		admin := testTokens[auth.Admin]
		for _, header := range []string{"", "Bearer", "Bearer ", "Bearer secret-unknown", "Basic " + admin, admin, "Bearer " + admin[1:], "Bearer " + admin + "x"} {
			if got := f.refusal(op, "Authorization", header); (got == 401) != (need > auth.Public) {
				t.Errorf("%v with %q: refusal %d", op, header, got)
			}
		}
		for have, token := range testTokens {
			want := 0
			if have < need {
				want = 403
			}
			if got := f.refusal(op, "Authorization", "bearer  "+token); got != want {
				t.Errorf("%v with the %v role: refusal %d, want %d", op, have, got, want)
			}
		}
	}
	if strings.Contains(log.String(), "secret") || !strings.Contains(log.String(), "request refused") {
		t.Errorf("log:\n%s", log)
	}
	if metrics := f.do("GET", "/metrics", "", "", "Authorization", "Bearer "+testTokens[auth.Query]).body; !regexp.MustCompile(`access_denied_total\{role="admin"\} [1-9]`).MatchString(metrics) {
		t.Error("refusals are not counted")
	}
}

func TestATokenSetProtectsItsRoleAndHigherOnes(t *testing.T) {
	for a, from := range map[*Access]auth.Role{
		{Query: &TokenSet{}}: auth.Query, {Report: tokenSet(auth.Report)}: auth.Report, {Register: tokenSet(auth.Register)}: auth.Report,
		{Admin: tokenSet(auth.Admin)}: auth.Admin, {}: auth.Admin + 1,
	} {
		f, _ := guarded(t, *a)
		for _, op := range f.operations() {
			if got := f.refusal(op); (got == 401) != (roleOf(op.method, op.path) >= from) {
				t.Errorf("tokens from role %d: %v: refusal %d", from, op, got)
			}
		}
	}
}

func TestCrossOriginWritesAreRefused(t *testing.T) {
	f, _ := guarded(t, Access{})
	for _, op := range f.operations() {
		writes := roleOf(op.method, op.path) >= auth.Report && op.method != "GET" && op.method != "HEAD"
		for _, h := range [][]string{{"Origin", "http://other.example"}, {"Origin", "null"}, {"Sec-Fetch-Site", "cross-site"}, {"Sec-Fetch-Site", "same-site"}} {
			if got := f.refusal(op, h...); (got == 403) != writes {
				t.Errorf("%v with %v: refusal %d", op, h, got)
			}
		}
		if f.refusal(op, "Origin", "http://example.com") != 0 || f.refusal(op, "Sec-Fetch-Site", "same-origin") != 0 {
			t.Errorf("%v is refused to its own origin", op)
		}
	}
}

func TestAdminCallsAreLoggedWithTheirCaller(t *testing.T) {
	f, log := guarded(t, allRoles())
	token := testTokens[auth.Admin]
	f.do("GET", "/status", "", "", "Authorization", "Bearer "+token)
	a := f.do("DELETE", "/members/n9%0Aforged?force=true&token="+token, "", "", "Authorization", "Bearer "+token)
	digest := sha256.Sum256([]byte(token))
	want := fmt.Sprintf(`msg="admin call" method=DELETE route=/members/{name} remote=192.0.2.1:1234 caller=admin:%x status=%d member="n9\nforged" force=true`+"\n", digest[:4], a.status)
	if !strings.HasSuffix(log.String(), want) || strings.Count(log.String(), "admin call") != 1 || strings.Contains(log.String(), token) {
		t.Errorf("log %q, want %q", log, want)
	}
}

func TestStartingNodeAndPprofCheckTokens(t *testing.T) {
	s, err := Listen(t.Context(), Config{Address: "127.0.0.1:0", DebugAddress: "127.0.0.1:0", Access: allRoles()}, func() Starting { return Starting{} }, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	status := func(server int, op operation, token string) int {
		w, req := httptest.NewRecorder(), httptest.NewRequest(op.method, op.path, nil)
		req.Header.Set("Authorization", "Bearer "+token)
		s.servers[server].Handler.ServeHTTP(w, req)
		return w.Code
	}
	for op, need := range roles {
		if none, wrong, valid := status(0, op, ""), status(0, op, "wrong"), status(0, op, testTokens[auth.Admin]); (none == 401) != (need > auth.Public) || wrong != none || valid == 401 {
			t.Errorf("starting node: %v: HTTP %d without a token, %d with a wrong one, %d with a valid one", op, none, wrong, valid)
		}
	}
	for token, want := range map[string]int{"": 401, "wrong": 401, testTokens[auth.Register]: 403, testTokens[auth.Admin]: 200} {
		if got := status(1, operation{http.MethodGet, "/debug/pprof/cmdline"}, token); got != want {
			t.Errorf("pprof with %q: HTTP %d, want %d", token, got, want)
		}
	}
}

func TestWarningBeyondLoopback(t *testing.T) {
	protected := allRoles()
	protected.TLS = &tls.Config{}
	for _, c := range []struct {
		ip     string
		access Access
		want   string
	}{
		{"127.0.0.1", Access{}, ""}, {"::1", Access{}, ""}, {"10.0.0.1", protected, ""},
		{"0.0.0.0", Access{}, "--admin-token-file"}, {"::", Access{TLS: protected.TLS}, "--admin-token-file"},
		{"10.0.0.1", Access{Admin: &TokenSet{}, TLS: protected.TLS}, "--register-token-file"}, {"10.0.0.1", allRoles(), "--tls-cert-file"},
	} {
		f, log := guarded(t, c.access)
		f.router.guard.warnIfExposed(&net.TCPAddr{IP: net.ParseIP(c.ip)})
		if !strings.Contains(log.String(), c.want) || c.want == "" && log.Len() > 0 {
			t.Errorf("%s: log %q, want %q", c.ip, log, c.want)
		}
	}
}

func TestWorkerChangesAreLoggedWithTheirCaller(t *testing.T) {
	f, log := guarded(t, allRoles())
	token := testTokens[auth.Register]
	digest := sha256.Sum256([]byte(token))
	const worker = `{"instance_id":"w\n1","model_name":"m","block_size":4,"endpoint":"tcp://127.0.0.1:1","serving_url":`
	for _, c := range []struct{ path, body, want string }{
		{"/register", worker + `"http://127.0.0.1:2"}`, `status=201 instance="w\n1" model=m endpoint=tcp://127.0.0.1:1 serving_url=http://127.0.0.1:2`},
		{"/register", worker + `"http://user:secret@127.0.0.1:2"}`, "status=400"},
		{"/drain", `{`, "status=400"},
		{"/unregister", `{"instance_id":"w\n1","model_name":"m","routing_group":"default","dp_rank":0}`, `status=200 instance="w\n1" model=m group=default rank=0`},
	} {
		log.Reset()
		f.do("POST", c.path, "application/json", c.body, "Authorization", "Bearer "+token)
		if want := fmt.Sprintf("route=%s remote=192.0.2.1:1234 caller=register:%x %s\n", c.path, digest[:4], c.want); !strings.HasSuffix(log.String(), want) {
			t.Errorf("log %q, want %q", log, want)
		}
	}
}
