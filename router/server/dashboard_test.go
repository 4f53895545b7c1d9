package server

import (
	"net/http"
	"net/http/httptest"
	"path"
	"regexp"
	"strings"
	"testing"
)

// A starting node serves the dashboard too. The browser test is make test-ui.
func TestDashboardIsSelfContained(t *testing.T) {
	handler := startingHandler(func() Starting { return Starting{} })
	get := func(target string) *httptest.ResponseRecorder {
		w := httptest.NewRecorder()
		handler.ServeHTTP(w, httptest.NewRequest("GET", target, nil))
		return w
	}
	reference := regexp.MustCompile(`(?:(?:src|href)=|from )"([^"]+\.\w+)"`)
	forbidden := regexp.MustCompile(`innerHTML|outerHTML|insertAdjacentHTML|https://`)
	seen := map[string]bool{}
	var visit func(string)
	visit = func(target string) {
		if seen[target] {
			return
		}
		seen[target] = true
		w := get(target)
		if w.Code != http.StatusOK || w.Header().Get("Content-Type") == "" || !strings.Contains(w.Header().Get("Content-Security-Policy"), "default-src 'none'") {
			t.Errorf("%s: HTTP %d, headers %v", target, w.Code, w.Header())
		}
		if found := forbidden.FindString(w.Body.String()); found != "" {
			t.Errorf("%s contains %s", target, found)
		}
		for _, m := range reference.FindAllStringSubmatch(w.Body.String(), -1) {
			visit(path.Join(path.Dir(target), m[1]))
		}
	}
	visit("/ui")
	if !seen["/ui/plot.js"] || !seen["/ui/style.css"] {
		t.Errorf("the page loads only %v", seen)
	}
	for target, want := range map[string]int{"/": 302, "/ui/": 302, "/ui/index.html": 302, "/ui/none.js": 404, "/ui/../ui.go": 404} {
		if got := get(target).Code; got != want {
			t.Errorf("%s: HTTP %d, want %d", target, got, want)
		}
	}
}
