package harness

import (
	"context"
	"fmt"

	"github.com/kvcluster/kvcluster/cmd/internal/bench"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/workload"
	"github.com/kvcluster/kvcluster/router/api"
)

// CheckHeld returns the device blocks that each node holds. It also returns an error unless their sum is want.
func CheckHeld(ctx context.Context, nodes []*Node, want float64) (each []float64, err error) {
	sum := 0.0
	for _, b := range nodes {
		if err := b.Alive(); err != nil {
			return each, bench.Final(err)
		}
		var st struct {
			Index struct {
				Held map[string]float64 `json:"held_blocks"`
			}
		}
		if err := b.HTTP.Get(ctx, "/status", nil, &st); err != nil {
			return each, err
		}
		each = append(each, st.Index.Held["device"])
		sum += st.Index.Held["device"]
	}
	if sum != want {
		return each, fmt.Errorf("%w: the nodes hold %.0f blocks, want %.0f", bench.ErrCluster, sum, want)
	}
	return each, nil
}

// AwaitRead waits until each engine's stream has reached that engine's last batch in batches. It
// compares sequence numbers, because a stream's counters restart when it moves to another node.
func AwaitRead(ctx context.Context, nodes []*Node, engines []workload.Engine, batches []workload.Batch) error {
	unread := map[api.ID]uint64{}
	for i := range batches {
		unread[api.ID(fmt.Sprint(engines[batches[i].Engine].Instance))] = batches[i].Seq
	}
	return bench.Await(ctx, DrainTimeout, func() error {
		for _, b := range nodes {
			var workers []api.Worker
			if err := b.HTTP.Get(ctx, "/workers", nil, &workers); err != nil {
				return err
			}
			for _, w := range workers {
				if seq := w.Listeners["0"].Stats().Sequence; seq != nil && *seq == unread[w.Instance] {
					delete(unread, w.Instance)
				}
			}
			if len(unread) == 0 {
				return nil
			}
		}
		return fmt.Errorf("%w: the last batch of %d engines has not been read", bench.ErrCluster, len(unread))
	})
}

// Register registers the engines, round robin over the nodes.
func Register(ctx context.Context, nodes []*Node, engines *workload.Sockets) error {
	for i, e := range engines.Tape.Engines {
		err := nodes[i%len(nodes)].HTTP.Post(ctx, "/register", map[string]any{
			"instance_id": e.Instance, "endpoint": engines.Publishers[i].Endpoint(), "replay_endpoint": engines.Publishers[i].ReplayEndpoint(), "model_name": workload.Model, "block_size": e.BlockSize,
		}, nil)
		if err != nil {
			return fmt.Errorf("register engine %d: %w", e.Instance, err)
		}
	}
	return nil
}

// Subscribe registers the engines and waits until all their streams are active. With apart, each
// standalone node has only its share.
func Subscribe(ctx context.Context, nodes []*Node, engines *workload.Sockets, apart bool) error {
	if err := Register(ctx, nodes, engines); err != nil {
		return err
	}
	return bench.Await(ctx, ReadyTimeout, func() error {
		for i, b := range nodes {
			if err := b.Alive(); err != nil {
				return bench.Final(err)
			}
			want := uint64(len(engines.Publishers))
			if apart {
				want = (want + uint64(len(nodes)-1-i)) / uint64(len(nodes))
			}
			var st struct{ Listeners map[string]uint64 }
			if err := b.HTTP.Get(ctx, "/status", nil, &st); err != nil {
				return err
			}
			if st.Listeners["active"] != want {
				return fmt.Errorf("%w: %s sees streams %v, want %d active ones", bench.ErrCluster, b.Name, st.Listeners, want)
			}
		}
		return nil
	})
}
