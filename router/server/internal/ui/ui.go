// Package ui serves the read-only dashboard.
//
// The page is static and embedded. It reads the public JSON routes by relative URLs, so it
// works offline and behind a path prefix. Scripts insert server data only as text nodes; the
// content security policy is a second line of defense.
package ui

import (
	"embed"
	"net/http"
	"path"
	"strings"
)

//go:embed static
var dashboardFiles embed.FS

// DashboardPath is the route of the page. Its assets are directly below it.
const DashboardPath = "/ui"

const dashboardPolicy = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; base-uri 'none'; form-action 'none'"

// contentTypes does not depend on the host's MIME tables, which minimal images lack.
var contentTypes = map[string]string{
	".html": "text/html; charset=utf-8",
	".css":  "text/css; charset=utf-8",
	".js":   "text/javascript; charset=utf-8",
	".svg":  "image/svg+xml",
}

// IsDashboardPath reports whether a URL path belongs to the dashboard.
func IsDashboardPath(urlPath string) bool {
	return urlPath == DashboardPath || strings.HasPrefix(urlPath, DashboardPath+"/")
}

// ServeDashboard responds to a GET of a path that the dashboard owns, and returns the HTTP status.
func ServeDashboard(w http.ResponseWriter, r *http.Request) int {
	name := strings.TrimPrefix(r.URL.Path, DashboardPath+"/")
	switch name {
	case DashboardPath:
		name = "index.html"
	case "", "index.html": // the page's relative URLs resolve only from Path
		w.Header().Set("Location", ".."+DashboardPath)
		w.WriteHeader(http.StatusFound)
		return http.StatusFound
	}
	body, err := dashboardFiles.ReadFile("static/" + name)
	if err != nil {
		w.WriteHeader(http.StatusNotFound)
		return http.StatusNotFound
	}
	h := w.Header()
	h.Set("Content-Type", contentTypes[path.Ext(name)])
	h.Set("Content-Security-Policy", dashboardPolicy)
	h.Set("X-Content-Type-Options", "nosniff")
	h.Set("Cache-Control", "no-cache")
	_, _ = w.Write(body) // fails only if the client is gone
	return http.StatusOK
}
