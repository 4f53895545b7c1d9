package server

import (
	"bytes"
	"fmt"
	"io"
	"net/http"
	"runtime"
	"strconv"
	"strings"
	"time"

	"github.com/kvcluster/kvcluster/indexer/metric"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/server/internal/gate"
	"github.com/kvcluster/kvcluster/router/server/internal/query"
)

func newGate(cfg Config) *gate.QueryGate {
	return gate.New(gate.Config{
		Slots:   cfg.MaxConcurrentQueries,
		MaxWait: cfg.QueueTimeout,
		Cores:   threads,
		GiveWay: gate.AwaitPoll,
	})
}

// threads changes when the container is resized, and when the node adapts to the CPU that it gets.
func threads() int { return runtime.GOMAXPROCS(0) }

// The responses to a query that the gate has not admitted.
var (
	errTooManyQueries = &apiError{status: http.StatusServiceUnavailable, text: gate.ErrBusy.Error()}
	errClientLeft     = &apiError{status: http.StatusServiceUnavailable, text: gate.ErrCanceled.Error()}
)

// envoyRateLimited keeps Envoy from repeating a refused query, even with a policy to retry on 503.
const envoyRateLimited = "X-Envoy-Ratelimited"

var overloaded = []string{"true"}

// admitQuery precedes the parsing of a query, which can cost more than its scores.
func (c *call) admitQuery(format int) error {
	err := c.enterGate(c.clientTimeout())
	if err != nil && format == formatJSON && !bytes.Contains(c.body.raw, []byte(`"model_name"`)) {
		c.req.Dialect = query.MooncakeJSON // its errors have a further field
	}
	return err
}

// enterGate admits the call as a query, unless that has happened. The body must have been read, so that a slow
// upload holds no slot, and so that net/http notices a client that leaves.
func (c *call) enterGate(timeout time.Duration) (err error) {
	if c.ticket.Held() {
		return nil
	}
	size := 0
	if c.body != nil {
		size = len(c.body.raw)
	}
	if c.route.explains {
		c.ticket, err = c.router.gate.EnterUncounted(c.r.Context(), timeout, size)
	} else {
		c.ticket, err = c.router.gate.Enter(c.r.Context(), timeout, size)
	}
	switch err {
	case nil:
		return nil
	case gate.ErrCanceled:
		return errClientLeft
	}
	c.w.Header()[api.OverloadedHeader] = overloaded
	c.w.Header()[envoyRateLimited] = overloaded
	if c.router.gate.Ration().Applies { // the client's next attempt then waits in the connection queue
		c.w.Header().Set("Connection", "close")
	}
	return errTooManyQueries
}

// unreadRefusal returns the whole HTTP response to a query that the connection queue refuses without reading it.
func unreadRefusal() []byte {
	body := fmt.Sprintf(`{"error":%[1]q,"reason":%[1]q}`, errTooManyQueries.text) // Mooncake's clients need the reason
	response := http.Response{
		StatusCode: errTooManyQueries.status,
		ProtoMajor: 1,
		ProtoMinor: 1,
		Header: http.Header{
			"Content-Type":       {"application/json"},
			"Retry-After":        {"1"},
			api.OverloadedHeader: overloaded,
			envoyRateLimited:     overloaded,
		},
		Body:          io.NopCloser(strings.NewReader(body)),
		ContentLength: int64(len(body)),
		Close:         true,
	}
	var wire bytes.Buffer
	_ = response.Write(&wire) // a buffer takes everything
	return wire.Bytes()
}

// clientTimeout returns the api.TimeoutHeader, or 0 if that is absent or invalid.
func (c *call) clientTimeout() time.Duration {
	values := c.r.Header[api.TimeoutHeader]
	if len(values) == 0 {
		return 0
	}
	ms, _ := strconv.ParseUint(values[0], 10, 32)
	return time.Duration(ms) * time.Millisecond
}

// QueryTotals returns how many queries the router has admitted since New, and how many it has refused for lack of CPU.
func (r *Router) QueryTotals() (admitted, refused uint64) {
	t := r.gate.Totals()
	return t.Admitted, t.Refused
}

// QueryTime returns the total duration of the queries since New. Its rate is the mean number of queries in progress.
func (r *Router) QueryTime() time.Duration { return time.Duration(r.queryTime.Load()) }

// gateMetrics implements metric.Source.
type gateMetrics struct{ *gate.QueryGate }

func (g gateMetrics) CollectMetrics(out metric.Sink) {
	t := g.Totals()
	for result, count := range map[string]uint64{"admitted": t.Admitted, "refused": t.Refused, "abandoned": t.Abandoned} {
		out.Counter("kvcluster_query_admissions_total",
			"Queries that were admitted, refused for lack of CPU or by --max-queries, or abandoned by their client before their turn.",
			count, "result", result)
	}
}
