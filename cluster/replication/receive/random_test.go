package receive

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/testtier"
	"github.com/kvcluster/kvcluster/cluster/replication/wire"
	"github.com/kvcluster/kvcluster/indexer"
)

var schedules = testtier.System.SizeFlag("owner.schedules", 3, 12, "random schedules of two senders, with faults of the network")

// schedule runs random writes and faults on two senders with several slots each. After each step it takes a
// mark and reads each replica. If the replica is then readable, the content read must be a state that the
// replica had at or after the last acknowledged payload.
type schedule struct {
	*world
	rng         *rand.Rand
	names       []string
	streams     []*scheduled
	incarnation uint64
	lastEpoch   uint64
	token       uint64
	fetches     []*fenced
}

// scheduled is a slot with the expected states of its only replica.
type scheduled struct {
	*stream
	by     string // name of its sender
	open   bool   // the sender considers the replica in sync
	states []known
}

// known is the replica's expected content after the sender's payload n is applied.
type known struct {
	n    uint64
	text string
}

type fenced struct {
	want string
	got  chan error
}

func TestRandomSchedules(t *testing.T) {
	for seed := range uint64(schedules()) {
		if err := inWorld(t, func(w *world) error { return runSchedule(w, seed) }); err != nil {
			t.Fatalf("seed %d: violation: %v", seed, err)
		}
	}
}

func runSchedule(w *world, seed uint64) error {
	s := &schedule{world: w, rng: rand.New(rand.NewPCG(seed, 3)), names: []string{"a", "c"}, lastEpoch: 1}
	for _, n := range s.names {
		w.start(n)
	}
	for slot := range indexer.Slot(6) {
		s.incarnation++
		s.streams = append(s.streams, &scheduled{stream: newStream(slot, s.incarnation, 1), by: s.names[slot%2]})
	}
	for step := range 250 {
		if err := s.step(); err != nil {
			return fmt.Errorf("step %d: %w", step, err)
		}
		time.Sleep(time.Duration(s.rng.IntN(20)) * time.Millisecond)
		if err := s.checkReads(); err != nil {
			return fmt.Errorf("after step %d: %w", step, err)
		}
	}
	return s.end()
}

// step performs one random action.
func (s *schedule) step() error {
	x := s.streams[s.rng.IntN(len(s.streams))]
	name := s.names[s.rng.IntN(2)]
	switch v := s.rng.IntN(100); {
	case v < 60:
		s.write(x)
	case v < 66:
		s.resync(x)
	case v < 72:
		s.fence(x)
	case v < 76:
		s.index.shut()
	case v < 82:
		s.index.open()
	case v < 85: // partition the sender from the owner
		s.net.CutMesh(name, "o")
		s.net.CutMesh("o", name)
	case v < 90:
		s.net.HealMesh(name, "o")
		s.net.HealMesh("o", name)
	case v < 92:
		time.Sleep(time.Duration(s.rng.IntN(2000)) * time.Millisecond)
	case v < 94:
		s.restart(name)
	case v < 97:
		return s.failover(x)
	case v < 98:
		s.send(x, wire.AppendFrame(nil, x.bad(0)), "")
		x.open = false
	}
	return nil
}

// send sends a payload from x's sender, and records text as the replica's content after it.
func (s *schedule) send(x *scheduled, payload []byte, text string) {
	p := s.peers[x.by]
	if !p.up() {
		x.open = false
		return
	}
	p.send(payload)
	x.states = append(x.states, known{p.last, text})
}

func (s *schedule) write(x *scheduled) {
	if !x.open {
		s.resync(x)
	}
	var f indexer.Frame
	if n := len(x.replica(0).live); s.rng.IntN(10) < min(n, 6) {
		f = x.drop(0, 1+s.rng.IntN(n))
	} else {
		f = x.frame(0, 1+s.rng.IntN(3))
	}
	s.send(x, wire.AppendFrame(nil, f), x.want(0))
}

func (s *schedule) resync(x *scheduled) {
	x.open = true
	for _, p := range x.stream.resyncPayloads(0) {
		s.send(x, p, x.want(0))
	}
}

// fence sends a fence and checks its dump in the background.
func (s *schedule) fence(x *scheduled) {
	p := s.peers[x.by]
	if !x.open || !p.up() {
		return
	}
	s.token++
	f := &fenced{want: x.want(0), got: make(chan error, 1)}
	s.fetches = append(s.fetches, f)
	token := s.token
	s.send(x, wire.AppendFence(nil, token, x.SlotIncarnation, list(0)), x.want(0))
	go func() {
		d, err := fetch(p, token)
		if err != nil || !d[0].Open {
			f.got <- nil // lost with its session or timed out; a real sender would repeat the fence
			return
		}
		if have := text(d[0].Extents); have != f.want {
			f.got <- fmt.Errorf("dump of %v has %s, want %s", x.SlotIncarnation, have, f.want)
			return
		}
		f.got <- nil
	}()
}

func (s *schedule) restart(name string) {
	s.net.HealMesh(name, "o")
	s.net.HealMesh("o", name)
	s.start(name)
	for _, x := range s.streams {
		if x.by == name {
			// The old session's acknowledgements no longer count.
			x.open, x.states = false, nil
		}
	}
}

// failover assigns a slot to a random sender in a new epoch.
func (s *schedule) failover(x *scheduled) error {
	s.index.open()
	s.lastEpoch++
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	l, err := s.owner.Adopt(ctx, x.SlotIncarnation, s.lastEpoch)
	if err != nil {
		return err
	}
	// No replica may report a position beyond the last frame of the stream.
	for _, c := range l.Replicas {
		if c.Sequence > x.seq {
			return fmt.Errorf("position %+v of %v, which has come to %d", c, x.SlotIncarnation, x.seq)
		}
	}
	x.epoch = s.lastEpoch
	if s.rng.IntN(2) == 0 {
		x.by = s.names[0]
	} else {
		x.by = s.names[1]
	}
	x.open, x.states = false, nil
	return nil
}

// checkReads compares the content that a query would read with the allowed states.
func (s *schedule) checkReads() error {
	for _, x := range s.streams {
		p := s.peers[x.by]
		least := uint64(0)
		if p.lapsed() {
			least = ^uint64(0) // everything sent counts as acknowledged
		}
		least = max(least, p.acked())
		mark := s.owner.Mark()
		have := s.have(x.stream, 0)
		if s.rng.IntN(2) == 0 {
			time.Sleep(time.Duration(s.rng.IntN(5)) * time.Millisecond)
		}
		if !s.readable(x.stream, 0, mark) {
			continue
		}
		if x.states == nil {
			return fmt.Errorf("%v is readable, of a sender that has said nothing", x.SlotIncarnation)
		}
		ok := false
		for i, k := range x.states {
			behind := i+1 < len(x.states) && x.states[i+1].n <= least
			ok = ok || !behind && k.text == have
		}
		if !ok {
			return fmt.Errorf("%v has %q, acknowledged up to payload %d (lapsed %t), states %+v", x.SlotIncarnation, have, least, p.lapsed(), x.states)
		}
	}
	return nil
}

// end heals all faults and checks that every replica is readable and complete after a resync.
func (s *schedule) end() error {
	s.index.open()
	for _, n := range s.names {
		s.net.HealMesh(n, "o")
		s.net.HealMesh("o", n)
	}
	time.Sleep(5 * time.Second)
	for _, n := range s.names {
		if p := s.peers[n]; !s.await(p.up) {
			return fmt.Errorf("%s does not come back", n)
		}
	}
	for _, x := range s.streams {
		s.resync(x)
		s.write(x)
	}
	var errs []error
	for _, n := range s.names {
		errs = append(errs, s.peers[n].awaitAcks())
	}
	for _, x := range s.streams {
		errs = append(errs, s.wantReadable("at the end", x.stream, 0))
	}
	for _, f := range s.fetches {
		errs = append(errs, <-f.got)
	}
	if st := s.owner.Stats(); st.Open != len(s.streams) || st.Ignored["malformed"] != 0 || st.Sessions != 2 {
		errs = append(errs, fmt.Errorf("stats %+v", st))
	}
	return errors.Join(errs...)
}
