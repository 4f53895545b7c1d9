package fleetbench

import (
	"errors"
	"fmt"
	"time"

	"github.com/kvcluster/kvcluster/cmd/internal/bench/workload"
	"github.com/kvcluster/kvcluster/transport"
	"github.com/kvcluster/kvcluster/transport/engine"
	"github.com/kvcluster/kvcluster/transport/engine/encode"
	"github.com/kvcluster/kvcluster/transport/zmq"
)

const (
	fleetBlockSize = 16
	// fleetBlocks is the length of the prompt that all engines share, and of each one's own.
	fleetBlocks = 64
)

// fleetEngines are publishers with replay. All runs share them, because opening thousands is slow.
type fleetEngines struct {
	workload.Sockets
	next   []uint64 // sequence, by engine
	prompt []uint32 // shared; its blocks have the engine hashes 1 to fleetBlocks
	marks  uint32
}

func fleetTokens(first uint32, blocks int) []uint32 {
	out := make([]uint32, blocks*fleetBlockSize)
	for i := range out {
		out[i] = first + uint32(i)
	}
	return out
}

func openFleetEngines(n int) (*fleetEngines, error) {
	// An I/O thread of libzmq scans all its timers whenever it cancels one.
	network, err := zmq.New(zmq.Config{IOThreads: 16})
	if err != nil {
		return nil, err
	}
	e := &fleetEngines{Sockets: workload.Sockets{Network: network}, next: make([]uint64, n), prompt: fleetTokens(1, fleetBlocks)}
	for i := range n {
		p, err := network.NewPublisher(transport.PublisherConfig{Endpoint: "tcp://127.0.0.1:*", ReplayEndpoint: "tcp://127.0.0.1:*", NoPings: true})
		if err == nil {
			e.Publishers = append(e.Publishers, p)
			err = errors.Join(e.store(i, 0, 1, e.prompt), e.store(i, fleetBlocks, fleetBlocks+1, fleetTokens(uint32(10_000+i), fleetBlocks)))
		}
		if err != nil {
			return nil, errors.Join(fmt.Errorf("engine %d (each needs about 7 descriptors): %w", i, err), e.Close())
		}
	}
	return e, nil
}

// store publishes blocks with consecutive engine hashes from first on. Parent 0 is the root.
func (e *fleetEngines) store(i int, parent, first uint64, tokens []uint32) error {
	event := encode.Event{Kind: engine.Stored, Group: -1, HasParent: parent != 0, Parent: parent, Tokens: tokens, BlockSize: fleetBlockSize}
	for b := range len(tokens) / fleetBlockSize {
		event.Hashes = append(event.Hashes, first+uint64(b))
	}
	batch := encode.Batch{Time: float64(time.Now().UnixMicro()) / 1e6, Events: []encode.Event{event}}
	e.next[i]++
	return e.Publishers[i].Publish("", e.next[i]-1, encode.Append(nil, encode.VLLMMap, &batch))
}

// mark makes the first n engines store a new block below the shared prompt, and returns the
// prompt that ends with it.
func (e *fleetEngines) mark(n int) ([]uint32, error) {
	e.marks++
	block := fleetTokens(100_000+e.marks, 1)
	for i := range n {
		if err := e.store(i, fleetBlocks, 2*fleetBlocks+uint64(e.marks), block); err != nil {
			return nil, err
		}
	}
	return append(e.prompt[:len(e.prompt):len(e.prompt)], block...), nil
}
