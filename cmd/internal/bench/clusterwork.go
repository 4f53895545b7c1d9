package bench

import (
	"context"
	"fmt"
	"time"

	"github.com/kvcluster/kvcluster/chaos/trace"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/pacedfleet"
)

const (
	clusterModel = pacedfleet.Model
	// clusterQueries bounds the queries: prompts of requests, spread over the trace.
	clusterQueries = 2000
	// idleLook is how long the idle cluster is watched.
	idleLook = time.Second
	// drain bounds the wait until all that was published is applied.
	drain = 3 * time.Minute
	// clusterClients is how many queries are under way at a time.
	clusterClients = 64
	// queryRounds is how often all queries are asked for their CPU. Each round sends a query to the
	// next node, so that 1, 2, 4 or 8 nodes all get the same mix of long and short prompts.
	queryRounds = 8
	// tries bounds how often a query is asked again while its answer is partial.
	tries = 10
)

// clusterWork is the same for all sizes and repetitions.
type clusterWork struct {
	trace   *trace.Trace
	queries []clusterQuery
	engines *engineTape
}

func newClusterWork(ctx context.Context, c ClusterConfig) (*clusterWork, error) {
	t, err := clusterTrace(c)
	if err != nil {
		return nil, err
	}
	w := &clusterWork{trace: t}
	events := make(engineEvents, c.Workers)
	if w.engines, err = recordEngines(ctx, c, t, events); err != nil {
		return nil, err
	}
	step := max(1, (len(t.Requests)+clusterQueries-1)/clusterQueries)
	var prompts [][]uint32
	for i := 0; i < len(t.Requests); i += step {
		prompts = append(prompts, t.AppendTokens(nil, i))
	}
	w.queries, err = events.queries(prompts, w.engines.engines)
	return w, err
}

// firstIDs counts the ids with which requests begin, and the requests of the most
// frequent one.
func (w *clusterWork) firstIDs() (distinct, largest int) {
	n := map[uint32]int{}
	for i := range w.trace.Requests {
		if ids := w.trace.Requests[i].IDs; len(ids) > 0 {
			n[ids[0]]++
			largest = max(largest, n[ids[0]])
		}
	}
	return len(n), largest
}

// register registers the engines with the nodes in turn.
func register(ctx context.Context, nodes []*benchNode, engines *engineSockets) error {
	for i, e := range engines.tape.engines {
		err := nodes[i%len(nodes)].http.Post(ctx, "/register", map[string]any{
			"instance_id": e.Instance, "endpoint": engines.publishers[i].Endpoint(), "replay_endpoint": engines.publishers[i].ReplayEndpoint(), "model_name": clusterModel, "block_size": e.BlockSize,
		}, nil)
		if err != nil {
			return fmt.Errorf("register engine %d: %w", e.Instance, err)
		}
	}
	return nil
}

// enter registers the engines and waits until every stream is read by somebody.
func enter(ctx context.Context, nodes []*benchNode, engines *engineSockets, apart bool) error {
	if err := register(ctx, nodes, engines); err != nil {
		return err
	}
	return await(ctx, clusterReady, func() error {
		for i, b := range nodes {
			if err := b.alive(); err != nil {
				return final{err}
			}
			want := uint64(len(engines.publishers))
			if apart {
				want = (want + uint64(len(nodes)-1-i)) / uint64(len(nodes))
			}
			var st struct{ Listeners map[string]uint64 }
			if err := b.http.Get(ctx, "/status", nil, &st); err != nil {
				return err
			}
			if st.Listeners["active"] != want {
				return fmt.Errorf("%w: %s sees streams %v, want %d active ones", ErrCluster, b.Name, st.Listeners, want)
			}
		}
		return nil
	})
}
