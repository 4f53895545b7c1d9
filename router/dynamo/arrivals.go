package dynamo

import (
	"bytes"
	"context"
	"encoding/json"
	"strings"
	"sync"
	"sync/atomic"

	plane "github.com/kvcluster/kvcluster/transport/dynamo"
)

// The topics of a ping. A query server replies with its totals.
const topicServed, topicTraffic = "served", "traffic"

// totals has a count for each routing group.
type totals map[string]uint64

// tallies maps each routing group to its *tally.
type tallies struct{ sync.Map }

type tally struct {
	atomic.Uint64
	awaited atomic.Bool // the announcer waits for a rise
}

func (t *tallies) of(group string) *tally {
	found, _ := t.LoadOrStore(group, new(tally))
	return found.(*tally)
}

// noteResponse is called once a response is on its way, so the network works in both directions.
func (q *QueryServer) noteResponse(r plane.Request) {
	served, known := q.arrivals.Load(strings.TrimPrefix(r.Path, pathPrefix))
	if !known || bytes.HasSuffix(r.Body, []byte(testMark)) {
		return
	}
	served.(*tally).Add(1)
	if served.(*tally).awaited.Swap(false) {
		q.observed.raise()
	}
}

func (q *QueryServer) replyToPing(topic string) string {
	source := &q.arrivals
	if topic == topicTraffic {
		q.trafficWanted.raise()
		source = &q.traffic
	}
	counts := totals{}
	for group, count := range source.Range {
		counts[group.(string)] = count.(*tally).Load()
	}
	reply, _ := json.Marshal(counts) // has only strings and integers
	return string(reply)
}

// inquire pings a query server.
func inquire(ctx context.Context, address, topic string) (counts totals, err error) {
	ctx, cancel := context.WithTimeout(ctx, pingTimeout)
	defer cancel()
	reply, err := plane.Inquire(ctx, address, topic)
	if len(reply) > 0 {
		err = json.Unmarshal(reply, &counts)
	}
	return counts, err
}
