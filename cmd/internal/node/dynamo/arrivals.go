package dynamo

import (
	"bytes"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/kvcluster/kvcluster/cmd/internal/node/dynamo/registry"
	plane "github.com/kvcluster/kvcluster/transport/dynamo"
)

// arrivals knows in which routing groups a frontend has been served. It is safe for concurrent use.
type arrivals struct {
	served sync.Map // routing group to *atomic.Bool, while this query server holds a record there
}

// reach reports whether a frontend has been served since the query server last got a record in a group.
func (a *arrivals) reach(group string, announced bool) registry.Reach {
	if !announced {
		a.served.Delete(group)
		return registry.Unconfirmed
	}
	if served, _ := a.served.LoadOrStore(group, new(atomic.Bool)); served.(*atomic.Bool).Load() {
		return registry.Confirmed
	}
	return registry.Unconfirmed
}

// noteResponse is called once a response is on its way, so the network works in both directions.
func (q *QueryServer) noteResponse(r plane.Request) {
	served, announced := q.arrivals.served.Load(strings.TrimPrefix(r.Path, pathPrefix))
	if !announced || bytes.HasSuffix(r.Body, []byte(testMark)) {
		return
	}
	q.pinger.queried.Store(true)
	if !served.(*atomic.Bool).Swap(true) {
		q.observed.raise()
	}
}
