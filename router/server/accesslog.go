package server

import (
	"net/http"
	"time"

	"github.com/kvcluster/kvcluster/router/internal/accesslog"
)

// logAccess writes the line of a finished request.
func (c *call) logAccess(start time.Time, took time.Duration) {
	r := c.router
	if r.access == nil {
		return
	}
	request := accesslog.Request{
		End:    start.Add(took).In(accesslog.Zone(r.cfg.AccessLogLocalTime)),
		Took:   took,
		Trace:  c.r.Header.Get(r.cfg.TraceIDHeader),
		Method: c.r.Method,
		Path:   c.route.path,
		Model:  c.model,
		Status: c.code,
	}
	r.access.Write(accesslog.EndLine(request.Append(make([]byte, 0, 256))))
}

// reopenLogs serves POST /reopen_logs. It ignores the request body.
func (c *call) reopenLogs() error {
	if err := c.router.access.Reopen(); err != nil {
		return &apiError{status: http.StatusInternalServerError, text: err.Error()}
	}
	return c.ok(http.StatusOK)
}
