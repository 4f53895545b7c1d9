package bench

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/chaos/mockengine"
	"github.com/kvcluster/kvcluster/chaos/trace"
	"github.com/kvcluster/kvcluster/transport"
	"github.com/kvcluster/kvcluster/transport/engine"
	"github.com/kvcluster/kvcluster/transport/zmq"
)

// engineTape is what mock engines publish, recorded once. Every cluster is given the same
// bytes, and what making them costs neither bounds the rate nor takes CPU from the nodes.
type engineTape struct {
	engines []tapedEngine
	batches []tapedBatch // in the order in which they are published
	warm    int          // how many of them are the warm-up
	stats   mockengine.Stats
}

// warmUp is the share of the batches that is played before anything is measured. What nodes
// touch then for the first time, mostly memory, costs most at the beginning, and a cluster has
// that beginning in each of its processes.
const warmUp = 0.5

type tapedEngine struct {
	mockengine.Endpoint
	socket transport.PublisherConfig
}

type tapedBatch struct {
	engine  int
	seq     uint64
	topic   string
	payload []byte
	// part is how much of its engine's batches come before it, 0 to 1.
	part float64
	// Blocks that are in it.
	stored, removed uint64
}

// count fills in the blocks of a batch.
func (b *tapedBatch) count(d *engine.Decoder) error {
	batch, err := d.Decode(b.payload)
	if err != nil {
		return fmt.Errorf("what an engine recorded: %w", err)
	}
	for i := range batch.Events {
		switch e := &batch.Events[i]; e.Kind {
		case engine.Stored:
			b.stored += uint64(len(e.Hashes))
		case engine.Removed:
			b.removed += uint64(len(e.Hashes))
		}
	}
	return nil
}

// recordEngines has mock engines play the trace to nobody.
func recordEngines(ctx context.Context, c ClusterConfig, requests *trace.Trace, sink mockengine.Sink) (*engineTape, error) {
	f, err := mockengine.New(mockengine.Config{
		Workers: c.Workers, Formats: []mockengine.Format{mockengine.VLLMMap, mockengine.VLLMArray, mockengine.SGLangMap, mockengine.SGLangArray},
		Trace: requests, Sink: sink, BlockSize: c.BlockSize, Capacity: c.Capacity, Hash: mockengine.HashFast,
		MaxBatchRate: 1e9, Model: clusterModel,
	})
	if err != nil {
		return nil, err
	}
	net := &tapeNetwork{}
	if err := f.Open(net); err != nil {
		return nil, err
	}
	if err := f.Run(ctx); err != nil || ctx.Err() != nil {
		return nil, errors.Join(err, ctx.Err())
	}
	t := &engineTape{stats: f.Stats()}
	decoder := engine.NewDecoder(engine.DecoderConfig{})
	for i, e := range f.Endpoints() {
		p := net.publishers[i]
		t.engines = append(t.engines, tapedEngine{e, p.cfg})
		for k := range p.batches {
			p.batches[k].part = float64(k) / float64(len(p.batches))
			if err := p.batches[k].count(decoder); err != nil {
				return nil, err
			}
		}
		t.batches = append(t.batches, p.batches...)
	}
	// All engines end at the same time, as far as their batches allow.
	slices.SortStableFunc(t.batches, func(a, b tapedBatch) int {
		switch {
		case a.part < b.part:
			return -1
		case a.part > b.part:
			return 1
		}
		return 0
	})
	for t.warm < len(t.batches) && t.batches[t.warm].part < warmUp {
		t.warm++
	}
	return t, nil
}

// tapeNetwork makes publishers that only remember. Engines are opened one after another.
type tapeNetwork struct{ publishers []*tapePublisher }

func (*tapeNetwork) NewLoop(string) (transport.Loop, error) {
	return nil, fmt.Errorf("%w: nobody listens to a recording", ErrCluster)
}

func (n *tapeNetwork) NewPublisher(cfg transport.PublisherConfig) (transport.Publisher, error) {
	p := &tapePublisher{engine: len(n.publishers), cfg: cfg}
	n.publishers = append(n.publishers, p)
	return p, nil
}

// tapePublisher belongs to the goroutine of its engine.
type tapePublisher struct {
	engine  int
	cfg     transport.PublisherConfig
	batches []tapedBatch
}

func (p *tapePublisher) Publish(topic string, seq uint64, payload []byte) error {
	p.batches = append(p.batches, tapedBatch{engine: p.engine, seq: seq, topic: topic, payload: slices.Clone(payload)})
	return nil
}

func (p *tapePublisher) Record(string, uint64, []byte) error { return nil }
func (p *tapePublisher) SendRaw(...[]byte) error             { return nil }
func (p *tapePublisher) ForgetReplay() error                 { return nil }
func (p *tapePublisher) Endpoint() string                    { return p.cfg.Endpoint }
func (p *tapePublisher) ReplayEndpoint() string              { return p.cfg.ReplayEndpoint }
func (p *tapePublisher) Close() error                        { return nil }

// engineSockets are the engines of a tape for one cluster.
type engineSockets struct {
	tape       *engineTape
	network    *zmq.Network
	publishers []transport.Publisher
}

func (t *engineTape) open() (*engineSockets, error) {
	network, err := zmq.New(zmq.Config{})
	if err != nil {
		return nil, err
	}
	s := &engineSockets{tape: t, network: network}
	for i := range t.engines {
		p, err := network.NewPublisher(t.engines[i].socket)
		if err != nil {
			return nil, errors.Join(err, s.close())
		}
		s.publishers = append(s.publishers, p)
	}
	return s, nil
}

func (s *engineSockets) close() error {
	var errs []error
	for _, p := range s.publishers {
		errs = append(errs, p.Close())
	}
	return errors.Join(append(errs, s.network.Close())...)
}

// play publishes batches, at most rate blocks a second if that is not 0.
func (s *engineSockets) play(ctx context.Context, rate float64, batches []tapedBatch) error {
	start, blocks := time.Now(), uint64(0)
	for i := range batches {
		b := &batches[i]
		if err := s.publishers[b.engine].Publish(b.topic, b.seq, b.payload); err != nil {
			return fmt.Errorf("engine %d: %w", b.engine, err)
		}
		blocks += b.stored + b.removed
		if i%16 != 0 {
			continue
		}
		if ctx.Err() != nil {
			return ctx.Err()
		}
		if rate == 0 {
			continue
		}
		if ahead := time.Until(start.Add(time.Duration(float64(blocks) / rate * float64(time.Second)))); ahead > time.Millisecond {
			if err := sleepFor(ctx, ahead); err != nil {
				return err
			}
		}
	}
	return nil
}
