package peerbench

import (
	"context"
	"log/slog"
	"net"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/transport"
	"github.com/kvcluster/kvcluster/transport/dynamo"
	"github.com/kvcluster/kvcluster/transport/zmq"
)

// ServeFloor is the least that can stand in for Dynamo's served indexer. It reads the workers' sockets and discards
// the events, and it gives every query the same response. Its CPU is that of the kernel and the two transports.
// It runs until ctx ends. It listens on address once it is connected to all endpoints.
func ServeFloor(ctx context.Context, address string, endpoints []string) error {
	return bench.Run(ctx, func(s *bench.Scenario) {
		network := bench.Must(zmq.New(zmq.Config{}))
		s.Cleanup(func() { bench.Check(network.Close()) })
		loop := bench.Must(network.NewLoop("floor"))
		s.Go(func() { bench.Check(loop.Run(s)) })
		var scores dynamo.Scores
		for i, endpoint := range endpoints {
			bench.Check(subscribe(s, loop, endpoint))
			scores.Add([]dynamo.Rank{dynamo.NewRank(uint64(i+1), 0)}, [4]uint32{1})
		}
		response := scores.Append(nil)
		server := dynamo.Server{
			Handle:  func(dst []byte, _ dynamo.Request) []byte { return append(dst, response...) },
			OnError: func(err error) { slog.Warn("query failed", "error", err) },
		}
		server.Serve(s, bench.Must(net.Listen("tcp", address)))
	})
}

func subscribe(ctx context.Context, loop transport.Loop, endpoint string) error {
	connected := make(chan error, 1)
	loop.Post(func() {
		if _, err := loop.Subscribe(transport.SubscribeConfig{Endpoint: endpoint}, discard{connected: connected}); err != nil {
			connected <- err
		}
	})
	select {
	case err := <-connected:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// discard is a subscription that reports only its first connection.
type discard struct {
	transport.NopHandler
	connected chan error
}

func (discard) OnMessage([][]byte) {}

func (d discard) OnConnect() {
	select {
	case d.connected <- nil:
	default:
	}
}
