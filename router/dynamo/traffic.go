package dynamo

import (
	"context"
	"encoding/json"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/transport"
	plane "github.com/kvcluster/kvcluster/transport/dynamo"
	"github.com/kvcluster/kvcluster/transport/zmq"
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
	if !known || isTest(r) {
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

const (
	watchFor    = time.Minute // once the traffic is wanted
	maxChannels = 256         // subscriptions for one routing group
)

// watchTraffic counts the polls in which the workers of each routing group have had traffic. The nodes' counts of KV
// events show that. Cached prompts cause no such event, so a change in a worker's load counts too. It runs only on
// demand, because a poll costs the nodes time for each rank.
func (q *QueryServer) watchTraffic(ctx context.Context) {
	var ended sync.Map // for each group that reports its load, whether a request has ended since the last poll
	for {
		select {
		case <-ctx.Done():
			return
		case <-q.trafficWanted:
		}
		period, cancel := context.WithTimeout(ctx, watchFor)
		var busy sync.Map // the groups that have shown traffic since the last poll
		var listening sync.WaitGroup
		listening.Go(func() { _ = q.listenToLoads(period, &busy, &ended) }) // the nodes' counts remain
		var streams map[uint64]api.Stream
		every(period, max(time.Second, time.Duration(q.fleet.Load().numRanks())*time.Millisecond/4), func() {
			streams = q.pollStreams(period, streams, &busy)
			for group := range busy.Range {
				busy.Delete(group)
				q.traffic.of(group.(string)).Add(1)
				// A long response causes no query. Only the loads tell it from many requests.
				if _, reports := ended.Load(group); !reports || ended.CompareAndSwap(group, true, false) {
					q.finished.of(group.(string)).Add(1)
				}
			}
		})
		listening.Wait()
		cancel()
	}
}

// pollStreams returns the streams by publisher. A heartbeat adds no event, and a dump does not advance the sequence.
func (q *QueryServer) pollStreams(ctx context.Context, last map[uint64]api.Stream, busy *sync.Map) map[uint64]api.Stream {
	workers, _ := q.cfg.Control.Workers(ctx) // unreachable nodes are a fault of the registrations
	streams := map[uint64]api.Stream{}
	for _, w := range workers {
		for _, l := range w.Listeners {
			if l.DynamoPublisher == 0 || l.Stats().Sequence == nil {
				continue
			}
			if before, known := last[l.DynamoPublisher]; known && *l.Sequence > *before.Sequence && l.Events > before.Events {
				busy.Store(w.Group, true)
			}
			streams[l.DynamoPublisher] = *l.Stream
		}
	}
	return streams
}

func (q *QueryServer) listenToLoads(ctx context.Context, busy, ended *sync.Map) error {
	network, err := zmq.New(zmq.Config{})
	if err != nil {
		return err
	}
	defer network.Close()
	loop, err := network.NewLoop("activity")
	if err != nil {
		return err
	}
	subscriptions := map[string]int{}
	for _, channel := range q.table.Channels() {
		group := channel.Scope.Endpoint.Namespace + "/" + channel.Scope.Endpoint.Component
		if channel.Topic != plane.Topic && q.fleet.Load().groups[group].queried() && subscriptions[group] < maxChannels {
			subscriptions[group]++
			watcher := &plane.LoadWatcher{OnChange: func(finished bool) {
				ended.LoadOrStore(group, false)
				ended.CompareAndSwap(group, false, finished)
				busy.Store(group, true)
			}}
			config := transport.SubscribeConfig{Endpoint: channel.Transport.Config.Endpoint}
			loop.Post(func() { _, _ = loop.Subscribe(config, watcher) }) // the other channels may suffice
		}
	}
	return loop.Run(ctx)
}
