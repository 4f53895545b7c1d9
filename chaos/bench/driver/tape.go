package driver

import (
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/chaos/bench/workload"
	"github.com/kvcluster/kvcluster/indexer/event/encode"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
	"github.com/kvcluster/kvcluster/transport"
	"github.com/kvcluster/kvcluster/transport/zmq"
)

// Recording is the engines of a tape, and the cluster that reads them. One goroutine publishes.
type Recording struct {
	*Cluster
	Tape *workload.Tape

	publishers []transport.Publisher
	next       []uint64 // sequence number of each engine
	markers    uint32
}

// OpenTape binds a publisher for each engine, and registers them with the nodes in turn.
func (c *Cluster) OpenTape(tape *workload.Tape) *Recording {
	r := &Recording{Cluster: c, Tape: tape, next: make([]uint64, len(tape.Engines))}
	network := bench.Must(zmq.New(zmq.Config{}))
	c.Cleanup(func() { bench.Check(network.Close()) })
	for i, e := range tape.Engines {
		p := bench.Must(network.NewPublisher(e.Socket))
		c.Cleanup(func() { bench.Check(p.Close()) })
		r.publishers = append(r.publishers, p)
		bench.Check(c.Pick(i).HTTP.Post(c, "/register", map[string]any{
			"instance_id": e.Instance, "endpoint": p.Endpoint(), "replay_endpoint": p.ReplayEndpoint(), "model_name": workload.Model, "block_size": e.BlockSize,
		}, nil))
	}
	return r
}

// AwaitActive waits until all streams are active.
func (r *Recording) AwaitActive() {
	r.Await("the streams", func() error {
		want := len(r.publishers)
		for _, status := range r.statuses() {
			if status.Listeners["active"] != want {
				return fmt.Errorf("%s sees the streams %v, expected %d active ones", status.Node, status.Listeners, want)
			}
		}
		return nil
	})
}

// Play publishes batches at up to rate block operations per second; 0 = unlimited.
func (r *Recording) Play(rate float64, batches []workload.Batch) {
	began, blocks := time.Now(), 0.0
	for i := range batches {
		b := &batches[i]
		bench.Check(r.publishers[b.Engine].Publish(b.Topic, b.Seq, b.Payload))
		r.next[b.Engine] = b.Seq + 1
		blocks += float64(b.Stored + b.Removed)
		if i%16 != 0 {
			continue
		}
		bench.Check(r.Err())
		if ahead := time.Duration(blocks/rate*float64(time.Second)) - time.Since(began); rate > 0 && ahead > time.Millisecond {
			r.Sleep(ahead)
		}
	}
}

// AwaitRead waits until each stream has reached the latest batch of its engine.
func (r *Recording) AwaitRead() {
	unread, known := map[api.ID]uint64{}, map[api.ID]bool{}
	for i, next := range r.next {
		id := api.ID(fmt.Sprint(r.Tape.Engines[i].Instance))
		known[id] = true
		if next > 0 {
			unread[id] = next - 1
		}
	}
	exists := func(id api.ID) bool { return known[id] }
	r.AwaitFor(DrainTimeout, "the nodes to read all batches", func() error { return r.CheckRead(unread, exists) })
}

// Send publishes an event as a worker's next batch.
func (r *Recording) Send(worker int, e encode.Event) {
	bench.Check(r.publishers[worker].Publish("", r.next[worker], workload.VllmBatch(e)))
	r.next[worker]++
}

// Mark has the workers from to to-1 store a first block that no trace has, and returns its query. The block's engine
// hash is its first token.
func (r *Recording) Mark(from, to int) client.Query {
	r.markers++
	tokens := slices.Repeat([]uint32{1<<30 + r.markers}, r.Tape.Engines[0].BlockSize)
	for worker := from; worker < to; worker++ {
		r.Send(worker, workload.StoredEvent([]uint64{uint64(tokens[0])}, nil, tokens))
	}
	return client.Query{Model: workload.Model, Tokens: tokens}
}

// CatchUp waits until all that was published is visible, and returns the marker that shows it.
func (r *Recording) CatchUp() client.Query {
	marker := r.Mark(0, len(r.next))
	r.AwaitHolders(marker, len(r.next))
	return marker
}

// QueryRound is the outcome of QueryAll.
type QueryRound struct {
	Digest  uint64   // of all scores
	Retried []string // what each partial response lacked
	Stale   int      // responses marked stale
}

// QueryAll sends every query once, concurrently, and checks the responses against the model. round
// rotates the assignment of queries to nodes. A partial response is retried on the next node.
func (c *Cluster) QueryAll(queries []workload.Query, round int) (result QueryRound) {
	const clients = 64
	var mu sync.Mutex
	responses := make([]workload.Response, len(queries))
	c.Each(len(queries), clients, func(i int) {
		c.UntilComplete(func(attempt int) error {
			responses[i] = workload.Response{}
			if err := c.Pick(i+round+attempt).HTTP.Post(c, "/query", queries[i].Body, &responses[i]); err != nil || !responses[i].Partial {
				return err
			}
			mu.Lock()
			defer mu.Unlock()
			result.Retried = append(result.Retried, fmt.Sprintf("%q", responses[i].Missing))
			return fmt.Errorf("%w: query %d lacks %q", ErrIncomplete, i, responses[i].Missing)
		})
	})
	for i, response := range responses {
		digest, err := queries[i].Check(response)
		bench.Require(err == nil, bench.ErrCluster, "query %d: %w", i, err)
		result.Digest = 31*result.Digest + digest
		if response.Stale {
			result.Stale++
		}
	}
	return result
}
