package workload

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/chaos/mock/mockengine"
	"github.com/kvcluster/kvcluster/chaos/mock/trace"
	"github.com/kvcluster/kvcluster/indexer/event"
	"github.com/kvcluster/kvcluster/transport"
)

// Tape is a recording of the batches that mock engines publish. Every cluster receives the same
// bytes, and generating them neither limits the rate nor takes CPU from the nodes.
type Tape struct {
	Engines []Engine
	Batches []Batch // in the order in which they are published
	Stats   mockengine.Stats
}

// Engine is a recorded engine and the configuration of its sockets.
type Engine struct {
	mockengine.Endpoint
	Socket transport.PublisherConfig
}

// Batch is one recorded message of the engine with index Engine.
type Batch struct {
	Engine  int
	Seq     uint64
	Topic   string
	Payload []byte
	// part is the fraction of its engine's batches that precede this one.
	part float64
	// Blocks that the batch stores and removes.
	Stored, Removed uint64
}

// count sets the batch's block counts.
func (b *Batch) count(d *event.Decoder) {
	batch := bench.Must(d.Decode(b.Payload))
	for i := range batch.Events {
		switch e := &batch.Events[i]; e.Kind {
		case event.Stored:
			b.Stored += uint64(len(e.Hashes))
		case event.Removed:
			b.Removed += uint64(len(e.Hashes))
		}
	}
}

// recordEngines runs mock engines on the trace and records their batches.
func recordEngines(ctx context.Context, c Config, requests *trace.Trace, sink mockengine.Sink) *Tape {
	f := bench.Must(mockengine.New(mockengine.Config{
		Workers: c.Workers, Formats: []mockengine.Format{mockengine.VLLMMap, mockengine.VLLMArray, mockengine.SGLangMap, mockengine.SGLangArray},
		Trace: requests, Sink: sink, BlockSize: c.BlockSize, Capacity: c.Capacity, Hash: mockengine.HashFast,
		MaxBatchRate: 1e9, Model: Model,
		SingleRemovals: c.BlockSize > 1, // see Evictions
	}))
	net := &tapeNetwork{}
	bench.Check(f.Open(net))
	bench.Check(errors.Join(f.Run(ctx), ctx.Err()))
	t := &Tape{Stats: f.Stats()}
	decoder := event.NewDecoder(event.DecoderConfig{})
	for i, e := range f.Endpoints() {
		p := net.publishers[i]
		t.Engines = append(t.Engines, Engine{e, p.cfg})
		for k := range p.batches {
			p.batches[k].part = float64(k) / float64(len(p.batches))
			p.batches[k].count(decoder)
		}
		t.Batches = append(t.Batches, p.batches...)
	}
	// Interleave the engines so that all finish at about the same time.
	slices.SortStableFunc(t.Batches, func(a, b Batch) int { return cmp.Compare(a.part, b.part) })
	return t
}

// tapeNetwork creates publishers that record instead of sending. It has no lock, because engines are
// opened sequentially.
type tapeNetwork struct{ publishers []*tapePublisher }

func (*tapeNetwork) NewLoop(string) (transport.Loop, error) {
	return nil, fmt.Errorf("%w: a recording has no subscribers", bench.ErrCluster)
}

func (*tapeNetwork) LimitReadAhead(int64) {}

func (n *tapeNetwork) NewPublisher(cfg transport.PublisherConfig) (transport.Publisher, error) {
	p := &tapePublisher{engine: len(n.publishers), cfg: cfg}
	n.publishers = append(n.publishers, p)
	return p, nil
}

// tapePublisher belongs to the goroutine of its engine.
type tapePublisher struct {
	engine  int
	cfg     transport.PublisherConfig
	batches []Batch
}

func (p *tapePublisher) Publish(topic string, seq uint64, payload []byte) error {
	p.batches = append(p.batches, Batch{Engine: p.engine, Seq: seq, Topic: topic, Payload: slices.Clone(payload)})
	return nil
}

func (p *tapePublisher) Record(string, uint64, []byte) error { return nil }
func (p *tapePublisher) SendRaw(...[]byte) error             { return nil }
func (p *tapePublisher) ForgetReplay() error                 { return nil }
func (p *tapePublisher) Endpoint() string                    { return p.cfg.Endpoint }
func (p *tapePublisher) ReplayEndpoint() string              { return p.cfg.ReplayEndpoint }
func (p *tapePublisher) Close() error                        { return nil }
