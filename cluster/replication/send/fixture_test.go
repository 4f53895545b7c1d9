package send

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/cluster/replication/wire"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/cpucache"
	"github.com/kvcluster/kvcluster/indexer/reference"
	"github.com/kvcluster/kvcluster/indexer/sink"
	"github.com/kvcluster/kvcluster/shard/catalog"
	"github.com/kvcluster/kvcluster/transport/link"
)

// fixture is a Fanout with fake Links and a fake Owner, which record the calls that they receive.
type fixture struct {
	t     testing.TB
	fan   *Fanout
	state *state.State
	index uint64
	x     indexer.Index

	mu struct {
		sync.Mutex
		sent    map[link.Session][]wire.Message
		numbers map[link.Session]uint64
		read    map[link.Session]*wire.Decoder
		err     map[string]error // the error that Send returns, by peer
		discard bool             // do not record messages or Owner calls
		local   []string
		open    map[indexer.PartitionID]bool
		renewed int
	}
}

func (p *fixture) Queue(s link.Session, payload []byte) (uint64, error) { return p.Send(s, payload) }
func (p *fixture) Flush()                                               {}

func (p *fixture) Send(s link.Session, payload []byte) (uint64, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if err := p.mu.err[s.Peer]; err != nil {
		return 0, err
	}
	p.mu.numbers[s]++
	if !p.mu.discard {
		if p.mu.read[s] == nil {
			p.mu.read[s] = &wire.Decoder{}
		}
		m, err := p.mu.read[s].Decode(payload)
		if err != nil {
			p.t.Errorf("sent to %v: %v", s, err)
		}
		m.Frame = slices.Clone(m.Frame)
		p.mu.sent[s] = append(p.mu.sent[s], m)
	}
	return p.mu.numbers[s], nil
}

func (p *fixture) Call(context.Context, string, string, []byte) ([]byte, error) {
	return nil, errors.New("nobody answers")
}

func (p *fixture) note(format string, args ...any) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.mu.discard {
		p.mu.local = append(p.mu.local, fmt.Sprintf(format, args...))
	}
}

func (p *fixture) OpenLocal(l wire.SlotIncarnation, _ uint64, parts []indexer.PartitionID) {
	p.note("open %d %v", l.Slot, parts)
	for _, q := range parts {
		p.mu.open[q] = true
	}
}
func (p *fixture) BeginLocal(wire.SlotIncarnation, uint64, indexer.PartitionID) bool { return true }
func (p *fixture) EndLocal(wire.SlotIncarnation, uint64, indexer.PartitionID, uint64) bool {
	return true
}
func (p *fixture) CloseLocal(l wire.SlotIncarnation, _ uint64, parts []indexer.PartitionID) {
	p.note("close %d %v", l.Slot, parts)
}
func (*fixture) CarryLocal(wire.SlotIncarnation, uint64, []wire.AppliedPosition) []indexer.PartitionID {
	return nil
}

func (p *fixture) NoteLocal(h indexer.Header) bool { return p.mu.open[h.Partition] }
func (p *fixture) CursorLocal(c wire.Cursor)       { p.note("cursor %d", c.Sequence) }

// newFixture returns node a of a cluster with a, b and c, in which a and b own both partitions.
func newFixture(t testing.TB, tune func(*Config)) *fixture {
	p := newEmptyFixture(t, 2, tune)
	for q := range uint32(2) {
		p.do(state.Command{Begin: &state.Begin{Moves: []state.Move{{Partition: q, To: "a"}}}})
		p.do(state.Command{Begin: &state.Begin{Moves: []state.Move{{Partition: q, To: "b"}}}})
	}
	return p
}

// newEmptyFixture is like newFixture, but no partition has an owner.
func newEmptyFixture(t testing.TB, partitions uint32, tune func(*Config)) *fixture {
	p := &fixture{t: t, state: state.New(), x: reference.New(reference.Config{})}
	p.mu.sent, p.mu.numbers = map[link.Session][]wire.Message{}, map[link.Session]uint64{}
	p.mu.read = map[link.Session]*wire.Decoder{}
	p.mu.err, p.mu.open = map[string]error{}, map[indexer.PartitionID]bool{}
	cfg := Config{
		Name: "a", Index: p.x, Owner: p, Links: p,
		Alive:  func(string) bool { return true },
		Report: func(context.Context, state.Report) error { return nil },
		Renew: func(indexer.GroupID, indexer.Slot, uint64) {
			p.mu.Lock()
			p.mu.renewed++
			p.mu.Unlock()
		},
	}
	if tune != nil {
		tune(&cfg)
	}
	var err error
	if p.fan, err = New(cfg); err != nil {
		t.Fatal(err)
	}
	p.do(state.Command{Bootstrap: &state.BootstrapConfig{ClusterID: "c", Partitions: partitions, Replicas: 2}})
	for i, name := range []string{"a", "b", "c"} {
		p.do(state.Command{Introduce: &state.Member{Name: name, ServerID: name, Boot: uint64(i + 1)}})
	}
	return p
}

func (p *fixture) do(c state.Command) {
	p.t.Helper()
	p.index++
	if r := p.state.Apply(p.index, c); r.Err() != nil {
		p.t.Fatal(r.Err())
	}
	p.fan.SetView(p.state.View())
}

func (p *fixture) register(worker string) wire.SlotIncarnation {
	p.do(state.Command{Register: &state.Registration{Node: "a", Registration: catalog.Registration{
		Worker: worker, Group: catalog.GroupKey{Model: "m"}, BlockSize: 16, Endpoint: "tcp://" + worker + ":1",
	}}})
	wk, _ := p.state.View().Catalog.Worker(worker)
	return wire.SlotIncarnation{Group: indexer.GroupID(wk.Group.ID), Slot: indexer.Slot(wk.Ranks[0].Slot), Incarnation: wk.Ranks[0].Incarnation}
}

func sessionTo(peer string, number uint64) link.Session {
	return link.Session{Peer: peer, SenderBoot: 1, ReceiverBoot: 2, Number: number}
}

// frame makes a frame that stores one block in a run of its own.
func frame(l wire.SlotIncarnation, p indexer.PartitionID, seq uint64) indexer.Frame {
	var b indexer.FrameBuilder
	b.Reset(indexer.Header{Group: l.Group, Partition: p, Slot: l.Slot, Incarnation: l.Incarnation, AssignmentEpoch: l.Incarnation, Sequence: seq})
	locals, engines := b.Store(indexer.Device, indexer.Run(seq), 0, indexer.Parent{}, 1)
	locals[0], engines[0] = seq, seq
	return b.Frame()
}

func (p *fixture) kinds(s link.Session) (out []string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, m := range p.mu.sent[s] {
		out = append(out, m.Kind.String())
	}
	return out
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func applied(t testing.TB, w sink.Writer, want uint64) {
	t.Helper()
	if got := w.Applied(); got != want {
		t.Errorf("%d of %d frames acknowledged, want %d", got, w.Written(), want)
	}
}

func (p *fixture) AddFootprint(*cpucache.Footprint, indexer.Header) {}
func (p *fixture) CoalescePeriod() time.Duration                    { return 0 }
func (p *fixture) FlushCoalesced()                                  { p.Flush() }
