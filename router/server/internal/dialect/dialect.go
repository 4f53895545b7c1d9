// Package dialect is the last stage of a query: it writes the scores in the client's dialect. The writers append to
// a buffer by hand, because a response may list thousands of workers. They allocate nothing per worker.
package dialect

import (
	"net/http"
	"strings"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/server/internal/request"
	"github.com/kvcluster/kvcluster/router/server/internal/score"
)

// DetailsFor returns the tables that the response to a query needs beside the scores.
func DetailsFor(d request.Dialect, q *request.Query) indexer.Details {
	switch {
	case d.Mooncake():
		return indexer.MixedPrefixes
	case q.Prefixes:
		return indexer.OwnPrefixes
	}
	return 0
}

// Writer holds the scratch memory for responses. The zero value is ready to use. It is not safe for concurrent use.
type Writer struct {
	runs     []api.Run
	external []uint64
	prefixes []api.Prefixes
}

// Append appends the response to a query, and returns its media type. header is that of the request.
func (w *Writer) Append(b []byte, header http.Header, req *request.Request, l *request.Limits, found *score.Result) (body []byte, mediaType string) {
	switch req.Dialect {
	case request.MooncakeDraft:
		return appendMooncakeDraft(b, found), "application/json"
	case request.MooncakeJSON:
		return appendMooncakeJSON(b, req.Group().RoutingGroup, l, found), "application/json"
	case request.MooncakeMsgpack:
		return appendConductor(b, l, found), "application/msgpack"
	}
	if WantsCompact(req.Dialect, header) {
		return w.appendCompact(b, header, found), api.CompactScores
	}
	return appendDynamo(b, found), "application/json"
}

// WantsCompact reports whether a request gets api.CompactScores, which have no text.
func WantsCompact(d request.Dialect, header http.Header) bool {
	return d == request.Dynamo && strings.Contains(header.Get("Accept"), api.CompactScores)
}

func hasPrefixes(found *score.Result) bool { return found.Details&indexer.OwnPrefixes != 0 }

// TierNames are the tier names in responses and metrics. They match those in Dynamo's dumps.
var TierNames = [indexer.NumTiers]string{"device", "host_pinned", "disk", "external"}
