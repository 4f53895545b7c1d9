package receive

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvcluster/kvcluster/cluster/replication/wire"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/transport/link"
	"github.com/kvcluster/kvcluster/transport/transporttest"
)

const testGroup = indexer.GroupID(1)

// world is a test cluster of one owner, "o", and the ingest nodes that send to it.
type world struct {
	net   *transporttest.Network
	index *lagIndex
	owner *Owner
	hub   *link.Hub
	local struct { // index writer for the slots that this node ingests
		indexer.Writer
	}
	peers map[string]*sender
	boots uint64
	stops []func()

	mu struct {
		sync.Mutex
		broken []broken // successful calls of Config.Broken
		refuse int      // number of further calls of Config.Broken that fail
	}
}

type broken struct {
	peer string
	h    indexer.Header
}

var quietLog = slog.New(slog.NewTextHandler(io.Discard, nil))

func hubConfig(name string, boot uint64) link.Config {
	return link.Config{
		Name: name, Cluster: "test", Boot: boot, Bind: "mem://" + name,
		Heartbeat: 100 * time.Millisecond, Timeout: time.Second, Errors: Errors(), Logger: quietLog,
	}
}

// inWorld runs a scenario in a synctest bubble and returns its error.
func inWorld(t *testing.T, scenario func(w *world) error) (err error) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, Config{})
		defer w.stop()
		err = scenario(w)
	})
	return err
}

func newWorld(t *testing.T, cfg Config) *world {
	w := &world{net: transporttest.NewNetwork(transporttest.NetworkConfig{}), peers: map[string]*sender{}}
	w.index = newLagIndex(func(h indexer.Header, err error) { w.owner.OnFault(h, err) })
	w.local.Writer = w.index.NewWriter()
	cfg.Name, cfg.Index, cfg.Logger = "o", w.index, quietLog
	cfg.Broken = func(_ context.Context, peer string, h indexer.Header) error {
		w.mu.Lock()
		defer w.mu.Unlock()
		if w.mu.refuse > 0 {
			w.mu.refuse--
			return errors.New("refused")
		}
		w.mu.broken = append(w.mu.broken, broken{peer, h})
		return nil
	}
	cfg.FlushLocal = func(ctx context.Context, _ indexer.GroupID, _ indexer.Slot) error { return w.local.Flush(ctx) }
	var lateLinks lateLinks
	cfg.Links = &lateLinks
	o, err := New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	w.owner = o
	w.hub, err = link.New(hubConfig("o", 1), w.net, incomingOnly{o})
	if err != nil {
		t.Fatal(err)
	}
	lateLinks.Hub = w.hub
	for name, fn := range o.Methods() {
		w.hub.Handle(name, fn)
	}
	w.run(o.Run)
	w.run(w.hub.Run)
	return w
}

// lateLinks breaks the construction cycle: the hub is set after the owner is created.
type lateLinks struct{ *link.Hub }

// incomingOnly adapts an Owner to link.Handler.
type incomingOnly struct{ *Owner }

func (incomingOnly) OnPeer(link.Session, bool)  {}
func (incomingOnly) OnAck(link.Session, uint64) {}
func (incomingOnly) OnLapse(link.Session, bool) {}

func (w *world) run(fn func(context.Context) error) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan struct{})
	go func() {
		defer close(done)
		if err := fn(ctx); err != nil {
			panic(err)
		}
	}()
	stop = sync.OnceFunc(func() { cancel(); <-done })
	w.stops = append(w.stops, stop)
	return stop
}

func (w *world) stop() {
	w.index.open()
	for _, fn := range slices.Backward(w.stops) {
		fn()
	}
	w.local.Close()
}

// sender is a fake ingest node. Its link handler records the session's state in mu.
type sender struct {
	w    *world
	name string
	hub  *link.Hub
	stop func()
	mu   struct {
		sync.Mutex
		session link.Session
		up      bool
		lapsed  bool
		acked   uint64
	}
	last uint64 // number of the last payload
}

// start starts a sender, or restarts it with a new boot ID.
func (w *world) start(name string) *sender {
	if old := w.peers[name]; old != nil {
		old.stop()
	}
	w.boots++
	s := &sender{w: w, name: name}
	w.peers[name] = s
	var err error
	if s.hub, err = link.New(hubConfig(name, 100+w.boots), w.net, outgoingOnly{s}); err != nil {
		panic(err)
	}
	if err = s.hub.SetPeers(map[string]string{"o": "mem://o"}); err != nil {
		panic(err)
	}
	ends := map[string]string{}
	for n := range w.peers {
		ends[n] = "mem://" + n
	}
	if err = w.hub.SetPeers(ends); err != nil {
		panic(err)
	}
	s.stop = w.run(s.hub.Run)
	w.await(func() bool { return s.up() })
	return s
}

type outgoingOnly struct{ s *sender }

func (outgoingOnly) OnSession(link.Session)               {}
func (outgoingOnly) OnFrame(link.Session, uint64, []byte) {}
func (outgoingOnly) OnSilence(link.Session)               {}
func (outgoingOnly) OnResume(link.Session)                {}

func (o outgoingOnly) OnPeer(s link.Session, up bool) {
	o.s.mu.Lock()
	defer o.s.mu.Unlock()
	o.s.mu.session, o.s.mu.up = s, up
	if up {
		o.s.mu.acked, o.s.last, o.s.mu.lapsed = 0, 0, false
	}
}

func (o outgoingOnly) OnAck(s link.Session, n uint64) {
	o.s.mu.Lock()
	defer o.s.mu.Unlock()
	o.s.mu.acked = n
}

func (o outgoingOnly) OnLapse(s link.Session, lapsed bool) {
	o.s.mu.Lock()
	defer o.s.mu.Unlock()
	o.s.mu.lapsed = lapsed
}

func (s *sender) number() uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.mu.session.Number
}

func (s *sender) up() bool      { s.mu.Lock(); defer s.mu.Unlock(); return s.mu.up }
func (s *sender) lapsed() bool  { s.mu.Lock(); defer s.mu.Unlock(); return s.mu.lapsed }
func (s *sender) acked() uint64 { s.mu.Lock(); defer s.mu.Unlock(); return s.mu.acked }

func (s *sender) send(payload []byte) {
	s.mu.Lock()
	session := s.mu.session
	s.mu.Unlock()
	n, err := s.hub.Send(session, payload)
	if err != nil {
		panic(err)
	}
	s.last = n
}

func (s *sender) call(ctx context.Context, method string, req []byte) ([]byte, error) {
	return s.hub.Call(ctx, "o", method, req)
}

// awaitAcks waits until all payloads sent so far are acknowledged.
func (s *sender) awaitAcks() error {
	if !s.w.await(func() bool { return s.acked() == s.last }) {
		return fmt.Errorf("%s: %d of %d payloads are acknowledged", s.name, s.acked(), s.last)
	}
	return nil
}

// await polls cond for up to ten seconds and reports whether it became true.
func (w *world) await(cond func() bool) bool {
	for range 10_000 {
		if cond() {
			return true
		}
		time.Sleep(time.Millisecond)
	}
	return cond()
}

// stream generates the frames of one incarnation of a slot and tracks the expected content of its replicas.
type stream struct {
	wire.SlotIncarnation
	epoch    uint64
	seq      uint64
	replicas map[indexer.PartitionID]*expectedReplica
}

// expectedReplica is the expected content of a replica: runs of two blocks at the root.
type expectedReplica struct {
	live map[indexer.Run]uint64 // first local hash of each run
	next uint64                 // counter from which hashes are derived
	free indexer.Run            // all lower run numbers are in use
}

func newStream(slot indexer.Slot, incarnation, epoch uint64) *stream {
	return &stream{SlotIncarnation: wire.SlotIncarnation{Group: testGroup, Slot: slot, Incarnation: incarnation}, epoch: epoch, replicas: map[indexer.PartitionID]*expectedReplica{}}
}

func (s *stream) replica(p indexer.PartitionID) *expectedReplica {
	if s.replicas[p] == nil {
		s.replicas[p] = &expectedReplica{live: map[indexer.Run]uint64{}}
	}
	return s.replicas[p]
}

func (s *stream) header(p indexer.PartitionID) indexer.Header {
	return indexer.Header{Group: s.Group, Partition: p, Slot: s.Slot, Incarnation: s.Incarnation, AssignmentEpoch: s.epoch, Sequence: s.seq}
}

// frame returns a frame that stores n new runs.
func (s *stream) frame(p indexer.PartitionID, n int) indexer.Frame {
	c := s.replica(p)
	s.seq++
	var b indexer.FrameBuilder
	b.Reset(s.header(p))
	for range n {
		run := c.free
		for _, ok := c.live[run]; ok; _, ok = c.live[run] {
			run++
		}
		c.free = run + 1
		c.next += 2
		c.live[run] = s.Incarnation<<32 | c.next
		l, e := b.Store(indexer.Device, run, 0, indexer.Parent{}, 2)
		l[0], l[1], e[0], e[1] = c.live[run], c.live[run]+1, c.next, c.next+1
	}
	return slices.Clone(b.Frame())
}

// drop returns a frame that drops the n oldest runs.
func (s *stream) drop(p indexer.PartitionID, n int) indexer.Frame {
	c := s.replica(p)
	s.seq++
	var b indexer.FrameBuilder
	b.Reset(s.header(p))
	runs := slices.SortedFunc(maps.Keys(c.live), func(x, y indexer.Run) int { return int(c.live[x]) - int(c.live[y]) })
	for _, run := range runs[:min(n, len(runs))] {
		delete(c.live, run)
		c.free = min(c.free, run)
		b.Drop(indexer.Device, indexer.MakeRange(run, 0, 2))
	}
	return slices.Clone(b.Frame())
}

// bad returns a well-formed frame that the index rejects, because it names an unknown run.
func (s *stream) bad(p indexer.PartitionID) indexer.Frame {
	s.seq++
	var b indexer.FrameBuilder
	b.Reset(s.header(p))
	b.Drop(indexer.Device, indexer.MakeRange(1<<20, 0, 1))
	return slices.Clone(b.Frame())
}

// extents returns the expected dump of a replica.
func (s *stream) extents(p indexer.PartitionID) (out []indexer.Extent) {
	c := s.replica(p)
	for _, run := range slices.Sorted(maps.Keys(c.live)) {
		l := c.live[run]
		st := indexer.Extent{Run: run, Tiers: 1, Locals: []uint64{l, l + 1}, Engines: []uint64{l & 0xffffffff, l&0xffffffff + 1}}
		st.Parent.Root = true
		out = append(out, st)
	}
	return out
}

// resyncPayloads returns the Resync messages that resync a replica to its expected content.
func (s *stream) resyncPayloads(p indexer.PartitionID) (out [][]byte) {
	var b indexer.FrameBuilder
	if err := wire.Rebuild(&b, s.header(p), s.extents(p), 64, func(first, last bool, f indexer.Frame) error {
		out = append(out, wire.AppendResync(nil, first, last, f))
		return nil
	}); err != nil {
		panic(err)
	}
	return out
}

func (s *stream) want(p indexer.PartitionID) string { return text(s.extents(p)) }

func text(d []indexer.Extent) string {
	var out strings.Builder
	for _, s := range d {
		fmt.Fprintf(&out, "%d:%x ", s.Run, s.Locals)
	}
	return out.String()
}

// have returns the replica's content in the index, formatted like want.
func (w *world) have(s *stream, p indexer.PartitionID) string {
	var d []indexer.Extent
	if err := w.index.Dump(context.Background(), s.Group, p, s.Slot, func(st indexer.Extent) error {
		d = append(d, st)
		return nil
	}); err != nil {
		panic(err)
	}
	return text(d)
}

// readable reports whether a query with the mark since may use the replica.
func (w *world) readable(s *stream, p indexer.PartitionID, since uint64) bool {
	var wanted, unreadable indexer.SlotSet
	wanted.Add(s.Slot)
	list := make([]*Incarnations, len(wanted))
	list[len(list)-1] = onlyIncarnation(s.Slot, s.Incarnation)
	w.owner.UnreadableOf(&unreadable, since, ^uint64(0), s.Group, p, wanted, list)
	return unreadable.Empty()
}

var knownIncarnations sync.Map // Incarnations to a pointer to them

// onlyIncarnation returns the same pointer for the same arguments, so that the checks of a test reuse summaries.
func onlyIncarnation(slot indexer.Slot, incarnation uint64) *Incarnations {
	var word Incarnations
	word[slot%chunkSlots] = incarnation
	known, _ := knownIncarnations.LoadOrStore(word, &word)
	return known.(*Incarnations)
}

// wantReadable checks that a replica is readable and has the expected content.
func (w *world) wantReadable(when string, s *stream, p indexer.PartitionID) error {
	if !w.readable(s, p, w.owner.Mark()) {
		return fmt.Errorf("%s: partition %d of slot %d is not readable", when, p, s.Slot)
	}
	if have, want := w.have(s, p), s.want(p); have != want {
		return fmt.Errorf("%s: partition %d of slot %d has %s, want %s", when, p, s.Slot, have, want)
	}
	return nil
}

// wantUnreadable checks that a replica is not readable.
func (w *world) wantUnreadable(when string, s *stream, p indexer.PartitionID) error {
	if w.readable(s, p, w.owner.Mark()) {
		return fmt.Errorf("%s: partition %d of slot %d is readable", when, p, s.Slot)
	}
	return nil
}

func (w *world) reported() []broken {
	w.mu.Lock()
	defer w.mu.Unlock()
	return slices.Clone(w.mu.broken)
}

// wantReported waits until exactly the given replicas have been reported to peer as faulty.
func (w *world) wantReported(peer string, s *stream, partitions ...indexer.PartitionID) error {
	match := func() bool {
		got := w.reported()
		return len(got) == len(partitions) && !slices.ContainsFunc(got, func(b broken) bool {
			return b.peer != peer || b.h.Slot != s.Slot || b.h.Incarnation != s.Incarnation || !slices.Contains(partitions, b.h.Partition)
		})
	}
	if !w.await(match) {
		return fmt.Errorf("reported %+v, want partitions %v of slot %d to %s", w.reported(), partitions, s.Slot, peer)
	}
	return nil
}

func list(p ...indexer.PartitionID) []indexer.PartitionID { return p }
