// Package accesslog writes one line of JSON for each request, in the background, because no response may wait for a disk.
package accesslog

import (
	"cmp"
	"strconv"
	"time"

	"github.com/kvcluster/kvcluster/router/internal/wire"
)

// Request has the fields with which every line begins.
type Request struct {
	End                        time.Time // in the zone of the log
	Took                       time.Duration
	Trace, Method, Path, Model string
	Status                     int
}

// Append begins a line. The caller may add fields, and ends it with EndLine.
func (r *Request) Append(b []byte) []byte {
	b = r.End.AppendFormat(append(b, `{"ts":"`...), "2006-01-02T15:04:05.000Z07:00")
	b = wire.AppendStringField(append(b, '"'), "trace_id", cmp.Or(r.Trace, "-"))
	b = wire.AppendStringField(b, "method", cmp.Or(r.Method, "-"))
	b = wire.AppendStringField(b, "path", r.Path)
	b = wire.AppendStringField(b, "model", cmp.Or(r.Model, "-"))
	b = wire.AppendUintField(b, "status", uint64(r.Status))
	return AppendMillis(b, "duration_ms", r.Took)
}

// AppendMillis appends a field with a time in milliseconds.
func AppendMillis(b []byte, key string, d time.Duration) []byte {
	return strconv.AppendFloat(wire.AppendKey(b, key), float64(d)/float64(time.Millisecond), 'f', 3, 64)
}

// EndLine ends the line that Request.Append began.
func EndLine(b []byte) []byte { return append(b, "}\n"...) }

// Zone returns the zone of the timestamps.
func Zone(local bool) *time.Location {
	if local {
		return time.Local
	}
	return time.UTC
}
