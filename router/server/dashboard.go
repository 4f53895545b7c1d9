package server

import (
	"embed"
	"net/http"
	"path"
	"strings"
)

// dashboardFiles are the read-only dashboard. It reads the public JSON routes by relative URLs, so it works offline and
// behind a path prefix. Scripts insert server data only as text nodes; the content security policy is a second line of
// defense.
//
//go:embed dashboard
var dashboardFiles embed.FS

// dashboardPath is the route of the page. Its assets are directly below it.
const dashboardPath = "/ui"

const dashboardPolicy = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; base-uri 'none'; form-action 'none'"

// contentTypes does not depend on the host's MIME tables, which minimal images lack.
var contentTypes = map[string]string{
	".html": "text/html; charset=utf-8",
	".css":  "text/css; charset=utf-8",
	".js":   "text/javascript; charset=utf-8",
	".svg":  "image/svg+xml",
}

// isDashboardPath reports whether a URL path belongs to the dashboard.
func isDashboardPath(urlPath string) bool {
	return urlPath == "/" || urlPath == dashboardPath || strings.HasPrefix(urlPath, dashboardPath+"/")
}

// serveDashboard responds to a GET of a path that the dashboard owns, and returns the HTTP status.
func serveDashboard(w http.ResponseWriter, r *http.Request) int {
	name := strings.TrimPrefix(r.URL.Path, dashboardPath+"/")
	switch name {
	case dashboardPath:
		name = "index.html"
	case "/":
		return redirect(w, "."+dashboardPath)
	case "", "index.html": // the page's relative URLs resolve only from dashboardPath
		return redirect(w, ".."+dashboardPath)
	}
	body, err := dashboardFiles.ReadFile("dashboard/" + name)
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

// redirect leaves the location relative, so that it works behind a path prefix. http.Redirect would make it absolute.
func redirect(w http.ResponseWriter, location string) int {
	w.Header().Set("Location", location)
	w.WriteHeader(http.StatusFound)
	return http.StatusFound
}

// dashboard serves GET /ui, its assets and the redirects to it.
func (c *call) dashboard() error {
	c.code = serveDashboard(c.w, c.r)
	return nil
}
